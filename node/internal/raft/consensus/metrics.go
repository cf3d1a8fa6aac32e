package consensus

import (
	"time"

	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
)

// Metrics measure how long a write and its steps take in Raft. Each measurement reads the clock and
// makes a few atomic additions. Entries that are stored or applied together are measured together.
type Metrics struct {
	write, replication, stored, applied prometheus.Histogram
}

func newMetrics(id string) Metrics {
	histogram := func(name, help string, first float64, buckets int) prometheus.Histogram {
		return prometheus.NewHistogram(prometheus.HistogramOpts{
			Name:        "watchcast_" + name + "_seconds",
			Help:        help,
			ConstLabels: prometheus.Labels{"node": id},
			Buckets:     prometheus.ExponentialBuckets(first, 2, buckets),
		})
	}
	return Metrics{
		write:       histogram("write", "Duration of a write on the leader, from its Raft proposal to its result.", 100e-6, 17),
		replication: histogram("write_replication", "Time from appending a write to the log until a quorum has stored it and it is about to be applied.", 100e-6, 17),
		stored:      histogram("log_write", "Time to write entries to the Raft log on this node's disk.", 50e-6, 18),
		applied:     histogram("apply", "Time to apply the entries that were committed together.", 5e-6, 20),
	}
}

// Describe implements [prometheus.Collector].
func (m Metrics) Describe(ch chan<- *prometheus.Desc) {
	for _, h := range m.all() {
		h.Describe(ch)
	}
}

// Collect implements [prometheus.Collector].
func (m Metrics) Collect(ch chan<- prometheus.Metric) {
	for _, h := range m.all() {
		h.Collect(ch)
	}
}

func (m Metrics) all() []prometheus.Histogram {
	return []prometheus.Histogram{m.write, m.replication, m.stored, m.applied}
}

// noteApplied records the timings of a batch that the state machine started to apply at began.
func (m Metrics) noteApplied(logs []*raft.Log, began time.Time) {
	m.applied.Observe(time.Since(began).Seconds())
	for _, l := range logs {
		if l.Type == raft.LogCommand && appendedHere(l) {
			m.replication.Observe(began.Sub(l.AppendedAt).Seconds())
		}
	}
}

// appendedHere reports whether this process appended the entry as the leader. Only then does
// AppendedAt carry a monotonic clock reading, which Round strips. Entries from another node or from
// disk have none.
func appendedHere(l *raft.Log) bool { return l.AppendedAt != l.AppendedAt.Round(0) }

// Lag returns how many log entries each other member has yet to store, as far as this node knows.
// It returns nil unless this node is the leader. A member that has not responded in this term
// counts as having no entries.
func (p *Participant) Lag() map[string]uint64 {
	if p.Raft.State() != raft.Leader {
		return nil
	}
	term, last := p.Raft.CurrentTerm(), p.Raft.LastIndex()
	lag := make(map[string]uint64)
	for _, s := range p.Raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == p.options.ID {
			continue
		}
		// A heartbeat response includes the end of the member's log, but responses to entries
		// arrive sooner.
		stored := p.Heartbeats.storedBy(s.ID, term)
		if heard, ok := p.Heartbeats.Of(s.ID, term); ok {
			stored = max(stored, heard.LastIndex)
		}
		lag[string(s.ID)] = last - min(last, stored)
	}
	return lag
}
