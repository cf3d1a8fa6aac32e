package keys

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
)

// undoScope collects the keys that an undo would revert. That includes all later changes, so it is given revisions newest first.
type undoScope struct {
	keys  []string // in their subject form; at most one more than fit in a batch
	seen  map[string]bool
	large bool // one of the revisions is a large batch, so the cluster has the log format for another
}

// add adds an earlier revision. If its undo covers a large batch, and has few enough keys for one, add returns those keys.
func (s *undoScope) add(r protocol.TimelineRevision) []string {
	if s.seen == nil {
		s.seen = make(map[string]bool)
	}
	s.large = s.large || len(r.Changes) > nats.MaxOperations
	for _, c := range r.Changes {
		if !s.seen[c.Key] && len(s.keys) <= nats.MaxLargeOperations {
			s.seen[c.Key] = true
			s.keys = append(s.keys, c.Key)
		}
	}
	if !s.large || len(s.keys) > nats.MaxLargeOperations {
		return nil
	}
	return s.keys
}

// undoSamples is the number of old values from which the size of an undo is estimated.
const undoSamples = 32

// undoFlags returns --atomic for the undo of a large batch, unless the old values are unlikely to fit in one request.
func (f *historyFlags) undoFlags(ctx context.Context, c *nats.Client, w *write) []string {
	if w.undoKeys == nil || w.first.NoUndo {
		return nil
	}
	var wg sync.WaitGroup
	sample := make([]nats.Operation, undoSamples)
	for i := range sample {
		key, _ := fanout.ParseSubjectForm(w.undoKeys[i*len(w.undoKeys)/undoSamples]) // a node returns only valid ones
		wg.Go(func() {
			old, err := c.GetAt(ctx, key, w.first.Revision-1, readOptions(f.Stale)...)
			// An unreadable value counts as empty. At worst, the revert then changes nothing, and suggests omitting the flag.
			sample[i] = nats.Operation{Key: key, Value: old.Value, Delete: errors.Is(err, nats.ErrNotFound), IfRevision: &w.last.Revision}
		})
	}
	wg.Wait()
	// The largest values count only once, because a configuration often has a few certificates among many short values.
	slices.SortFunc(sample, func(a, b nats.Operation) int { return len(b.Value) - len(a.Value) })
	outliers, typical := sample[:undoSamples/8], sample[undoSamples/8:]
	if payloadSize(typical)/len(typical) >= (f.maxPayload()-payloadSize(outliers))/len(w.undoKeys) {
		return nil
	}
	return []string{"--atomic"}
}
