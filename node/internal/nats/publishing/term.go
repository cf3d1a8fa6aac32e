package publishing

import (
	"context"
	"log/slog"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// DrainTimeout limits how long a stopping leader waits for its events to reach all nodes.
const DrainTimeout = publisher.AckPatience + time.Second

// StartPosition is the position at which a new leader starts to publish.
type StartPosition struct {
	after uint64
	lost  *protocol.Range // range to announce as lost; nil for none
}

// ResolveStart returns where a new leader starts to publish. All entries of earlier terms must be
// applied. Publishing resumes after the recorded position. Without a record it starts after the
// current revision and, unless the state is new, announces everything before that as lost. A record
// from another cluster, or beyond the current revision, does not belong to this state and is
// ignored.
func (p *Publishing) ResolveStart() StartPosition {
	revision := p.cluster.Revision()
	known, ok := p.Record.Get()
	switch {
	case revision == 0:
		return StartPosition{}
	case ok && known.Cluster == p.clusterID() && known.Revision <= revision:
		return StartPosition{after: known.Revision}
	}
	p.Record.Forget()
	return StartPosition{revision, &protocol.Range{From: 1, To: revision}}
}

// Term is the publisher for one term in which this node is the leader.
type Term struct {
	*publisher.Publisher
	ring *fanout.Ring
	log  *slog.Logger
}

// NewTerm returns the publisher of a term. It must be called once per term: a second publisher
// would number its beacons from 1 again.
func (p *Publishing) NewTerm(term uint64, ring *fanout.Ring, start StartPosition) (*Term, error) {
	p.heard.Store(new(time.Now())) // before MissesOwnBeacons sees the publisher
	pub, err := p.member.Lead(publisher.Options{
		Ring:       ring,
		Term:       term,
		After:      start.after,
		Lost:       start.lost,
		Interest:   p.broker.Interest(),
		Elsewhere:  p.broker.Elsewhere(),
		Bundles:    true,
		SlowPeriod: p.slowPeriod(),
		Lives:      func(node string) bool { return p.cluster.IsAlive(node, term) },
		Logger:     logging.Unlimited(p.log),
	})
	if err != nil {
		return nil, err
	}
	return &Term{pub, ring, p.log}, nil
}

// slowPeriod returns [publisher.Options.SlowPeriod]. A cluster that has always had the default
// period never uses the slow subject, which its NATS permissions may lack.
func (p *Publishing) slowPeriod() time.Duration {
	if p.options.BeaconPeriod > protocol.BeaconPeriod || p.slowed.Load() {
		return max(p.options.BeaconPeriod, protocol.BeaconPeriod)
	}
	return 0
}

// RecordStart writes the record before a term's first write, so that a crash causes duplicate
// events instead of a loss.
func (p *Publishing) RecordStart(term uint64, start StartPosition) {
	if start.lost != nil {
		return
	}
	p.noteSafe(term, start.after)
	p.Record.Write()
}

// End must be called when the term ends. From then on acknowledgements are kept for the next
// leader.
func (p *Publishing) End() { p.member.StepDown() }

// Drain waits until all committed changes have reached all live nodes, for at most timeout. It is
// called on a clean stop.
func (t *Term) Drain(ctx context.Context, timeout time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	target := t.ring.Revision()
	if err := t.Publisher.Drain(ctx, target); err != nil {
		t.log.Warn("stopped before all events had reached every node; the next leader republishes the rest",
			"confirmed", t.Confirmed(), "safe", t.Safe(), "revision", target)
	}
}
