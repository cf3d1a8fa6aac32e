package raftwatch

import (
	"context"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// eventLag limits the wait for an entry's events. They follow the index once Raft's whole batch is
// applied.
const eventLag = 2 * time.Second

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
	if through = min(changed, through); after >= through {
		return nil
	}
	if err := s.awaitEvents(through); err != nil {
		return err
	}
	skipQuiet := func(_ fanout.Filter, after, lost uint64, _ func() error) ([]*fanout.Event, uint64, uint64, error) {
		if !s.isQuiet(filter, after, lost) {
			return nil, 0, 0, gone
		}
		return nil, lost, lost, nil
	}
	_, err := fanout.Internal(private.Key{}).Replay(s.index.ring, skipQuiet, filter, after, through, pause, visit)
	return err
}

func (s store) EventsAfter(revision uint64) int {
	return fanout.Internal(private.Key{}).EventsAfter(s.index.ring, revision)
}

// awaitEvents waits until the ring has reached a revision, which must not be 0.
func (s store) awaitEvents(revision uint64) error {
	ctx, cancel := context.WithTimeout(context.Background(), eventLag)
	defer cancel()
	cursor := s.index.ring.Cursor(revision - 1)
	defer cursor.Close()
	if _, err := cursor.Next(ctx, nil); err != nil {
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: "the state machine is busy; retry"}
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
