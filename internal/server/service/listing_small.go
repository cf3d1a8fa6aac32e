package service

import (
	"context"

	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// A small list needs no slot and has its own pace, so that locks and small watches do not wait for
// large lists. Only reading a list shows its size, so a request first gets a trial, and starts over
// with a slot if its reply turns out to be large.

// maxTrials limits the requests that wait for their trials, so that they never fill the queue that
// they share with gets. Further ones are served like large lists.
const maxTrials = 4 * MaxListings

// admitTrial takes a place in l.trials if the reply to q may be small, and reports whether it has.
func (l *listings) admitTrial(q *listingRequest) bool {
	plain := q.timeline == nil && !q.history && !q.replay && q.after == ""
	if !plain || len(q.patterns) > maxQueuedPatternBytes {
		return false
	}
	// Only large lists and long searches are cached, so a fleet that starts wastes no trials.
	if q.list && l.cache != nil && l.cache.has(listKey{q.patterns, l.formatOf(q)}) {
		return false
	}
	select {
	case l.trials <- struct{}{}:
		return true
	default:
		return false
	}
}

// replyIfSmall sends the reply to q if it is small or an error, and reports whether it has. It
// frees the place in l.trials.
func (l *listings) replyIfSmall(ctx context.Context, q *listingRequest) (replied bool) {
	defer func() { <-l.trials }()
	defer panics.Recover(func(err error) {
		l.fail(q.caller, err)
		replied = true
	})
	state, err := q.open(l)
	if err != nil {
		l.fail(q.caller, err)
		return true
	}
	format := l.formatOf(q)
	format.limit = min(format.limit, scan.SmallBytes)
	chunks := chunker{chunkFormat: format, entries: func() (protocol.Change, bool) {
		c, ok := state.Next()
		if len(c.Value) > format.limit {
			return protocol.Change{}, true // a pause ends the trial without copying the value
		}
		return c, ok
	}}
	defer chunks.release()
	// The turn ends before sending, or a blocked NATS connection would hold up HTTP lists.
	var only chunk
	if l.pace.small.Do(ctx, func() { only = chunks.encode() }) != nil {
		l.fail(q.caller, l.errStopped)
		return true
	}
	if only.paused || only.more {
		return false
	}
	header := l.header(q.caller, protocol.Chunk{Revision: state.Revision, Number: 1, Last: true, Encoding: q.encoding, Forms: only.forms})
	return l.responder.send(q.caller, header, only.data) == nil // otherwise serve explains the failure
}
