package raftwatch

import (
	"context"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	replayStride = 4096 // events that a replay reads between two pauses
	// eventLag limits the wait for an entry's events. They follow the index once Raft's whole batch
	// is applied.
	eventLag = 2 * time.Second
)

// Replay reads the ring. If that has passed the position, the index may still prove that only other
// keys have changed in between.
func (s store) Replay(filter fanout.Filter, after, through uint64, pause func() error, visit func(*fanout.Event) error) error {
	if s.index.state == nil {
		return errNoState
	}
	gone := &protocol.Error{Code: protocol.CodeGone, Description: fmt.Sprintf("the changes after revision %d are no longer in the ring; list the keys instead", after)}
	changed, restored := s.index.replayBounds()
	if after < restored || after > through {
		return gone
	}
	ctx, cancel := context.WithTimeout(context.Background(), eventLag)
	defer cancel()
	cursor := s.index.ring.Cursor(after)
	defer cursor.Close()
	for buf, n := make([]*fanout.Event, 0, 32), 0; cursor.Last() < min(changed, through); {
		events, err := cursor.Next(ctx, buf)
		if err != nil {
			return &protocol.Error{Code: protocol.CodeUnavailable, Description: "the state machine is busy; retry"}
		}
		for _, e := range events {
			switch {
			case e.Op == fanout.Lagged && s.isQuiet(filter, max(after, e.PrevRevision-1), e.Revision):
			case e.Control():
				return gone
			case e.Revision <= through && filter.Match(e.Key):
				err = visit(e)
			}
			n++
			if err == nil && n%replayStride == 0 {
				err = pause()
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// isQuiet reports whether provably no matching key has changed above one revision and up to another,
// after which the ring is complete. A key's last change in that range would either be in the index, or
// be the previous revision of an event in the ring.
func (s store) isQuiet(filter fanout.Filter, after, through uint64) bool {
	v := s.index.view(filter)
	next, quiet := v.since(filter, after)
	unseen := make(map[string]bool) // the changed keys whose first event the ring has yet to show
	for quiet {
		e, ok := next()
		if !ok {
			break
		}
		unseen[e.key], quiet = true, e.revision > through
	}
	complete := quiet && s.index.ring.Between(through, v.revision, func(e *fanout.Event) {
		if unseen[e.Key] {
			quiet = quiet && e.PrevRevision <= after
			delete(unseen, e.Key)
		}
	})
	return complete && quiet && len(unseen) == 0
}
