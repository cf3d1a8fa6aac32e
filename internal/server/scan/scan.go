// Package scan keeps searches that skip many keys from holding up other bulk reads.
//
// A search pauses after every few thousand keys that it rejects, and its reader then gives up its
// turn. That alone would make a small read wait for a turn of every open scan, and a crowd of scans
// would all finish late, after their callers have timed out. So a reader that has paused several
// times without filling a chunk also waits in a [Queue], in the order of arrival.
//
// The iterators and watchers of applications skip the pauses. A node's own readers get them from
// fsm.Listing.Next and fsm.Changes.Next, and through fanout.Internal.
package scan

import (
	"context"
	"time"

	"github.com/watchcast/watchcast/internal/base/cores"
)

// Pace is a service.Pace.
type Pace interface {
	Take(ctx context.Context) (release func(), err error)
}

// SmallBytes is the size up to which a list costs about as much as a get, and does not wait for
// larger ones. It has room for about 100 contenders of a lock.
const SmallBytes = 8 << 10

// ShortPauses is how often a reader may pause for one chunk before it has to queue. A * with a few
// thousand values thus does not wait for one with millions.
const ShortPauses = 8

// A long scan keeps each turn for a share of the time that it has waited for it. Otherwise it would
// wait for a chunk of every open list after each pause, and take minutes beside a hundred of them.
// A small read waits for those chunks anyway.
const (
	waitShare   = 8
	longestTurn = 25 * time.Millisecond
)

// Queue limits the long scans that compete for the turns of a pace.
type Queue struct {
	pace   Pace
	places chan struct{} // a channel serves its senders in the order of arrival
}

// NewQueue returns a queue that admits a scan for every second core, which is as many as the pace
// has turns.
func NewQueue(pace Pace) *Queue {
	return &Queue{pace: pace, places: make(chan struct{}, cores.Half())}
}

// Turns returns the turns of a new reader, which has none yet.
func (q *Queue) Turns() Turns { return Turns{queue: q} }

// Turns is the turns of one reader. Only one goroutine at a time may use it.
type Turns struct {
	queue    *Queue
	release  func()    // ends the current turn; nil if there is none
	taken    int       // turns since the last call of End
	admitted bool      // it has a place in queue.places
	until    time.Time // a long scan keeps its current turn until then
}

// Next ends the current turn, unless a long scan may keep it, and waits for another. Call it before
// reading a chunk, and at each pause. If ctx is done first, it returns its cause.
func (t *Turns) Next(ctx context.Context) (err error) {
	if t.admitted && time.Now().Before(t.until) {
		return context.Cause(ctx)
	}
	t.endTurn()
	if t.Long() && !t.admitted {
		select {
		case t.queue.places <- struct{}{}:
			t.admitted = true
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	t.taken++
	began := time.Now()
	t.release, err = t.queue.pace.Take(ctx)
	t.until = time.Now().Add(min(time.Since(began)/waitShare, longestTurn))
	return err
}

// Long reports whether the next turn requires a place in the queue.
func (t *Turns) Long() bool { return t.taken > ShortPauses }

// End ends the current turn and leaves the queue. Call it before waiting for the client, and after
// an error. It is idempotent.
func (t *Turns) End() {
	t.endTurn()
	if t.admitted {
		<-t.queue.places
	}
	t.taken, t.admitted = 0, false
}

func (t *Turns) endTurn() {
	if t.release != nil {
		t.release()
		t.release = nil
	}
}
