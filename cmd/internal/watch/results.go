package watch

import (
	"fmt"
	"sync"

	"github.com/watchcast/watchcast/cmd/internal/report"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// results reports the changes that the command has processed. The digests follow the command, not
// the watch, so they match the store only when no change is queued. The methods of nil do nothing.
type results struct {
	reporter *nats.Reporter
	command  string
	patterns []string
	filters  []fanout.Filter

	mu       sync.Mutex
	digests  []report.RunningDigest // of each pattern
	revision uint64
	failures map[string]string // the reason for each key whose last run has failed
	shown    string            // the one among them that is reported
}

// newResults returns nil without --report.
func (w *watchLoop) newResults(client *nats.Client) (*results, error) {
	w.Identify("watch", w.command...)
	reporter, err := w.StartReport(client, w.patterns...)
	if reporter == nil {
		return nil, err
	}
	r := &results{
		reporter: reporter, command: w.command[0], patterns: w.patterns,
		digests: make([]report.RunningDigest, len(w.patterns)), failures: make(map[string]string),
	}
	for _, pattern := range w.patterns {
		filter, err := fanout.PatternFilter(pattern)
		if err != nil {
			return nil, err
		}
		r.filters = append(r.filters, filter)
	}
	return r, nil
}

// note reports once the watch has synced, because the command never runs if no key matches.
func (r *results) note(u nats.Update) {
	if r == nil || u.Kind != nats.Synced {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.send()
}

// begin is called before the command runs for a change.
func (r *results) begin(e *fanout.Event) {
	if r == nil {
		return
	}
	nats.Internal(private.Key{}).Applying(r.reporter)
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, filter := range r.filters {
		if e.Op == fanout.Put && filter.Match(e.Key) && !r.digests[i].Has(e.Key) {
			r.reporter.AddingKeys()
		}
	}
}

// record reports the result of the command for a change.
func (r *results) record(e *fanout.Event, err error) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for i, filter := range r.filters {
		if filter.Match(e.Key) {
			r.digests[i].Apply(e)
		}
	}
	r.revision = max(r.revision, e.Revision)
	delete(r.failures, e.Key)
	if err != nil {
		r.failures[e.Key], r.shown = fmt.Sprintf("%s failed for %s: %v", r.command, fanout.SubjectForm(e.Key), err), e.Key
	}
	if r.failures[r.shown] == "" {
		for r.shown = range r.failures {
			break
		}
	}
	r.send()
}

func (r *results) send() {
	next := protocol.Report{State: protocol.ReportOK, Revision: r.revision, Digests: make(map[string]string), Reason: r.failures[r.shown]}
	if next.Reason != "" {
		next.State = protocol.ReportFailing
	}
	for i, pattern := range r.patterns {
		next.Digests[pattern] = r.digests[i].String()
	}
	r.reporter.Send(next)
}
