package nats

import (
	"context"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

// resyncs runs the resyncs of all watches of a client. Watches that need only a little share requests:
// those that ask what has changed since they knew everything, and those that ask for a single key. The
// state of a pattern may be long. So a watch that needs it gets a list of its own, as fast as its consumer
// takes it.
type resyncs struct {
	c       *Client
	shared  chan struct{} // semaphore for shared requests
	limiter *rate.Limiter // for the same
	lists   chan struct{} // semaphore for watches that receive a list of their own
	sharing
	wg    sync.WaitGroup
	alarm chan struct{} // one slot: there are watches in waiting

	mu      sync.Mutex
	waiting []*Watch  // may have to resync, and can share a request
	verify  time.Time // when the watches verify next
	ended   bool      // no more resyncs begin
}

// maxLists limits how many watches of a client receive a list of their own at a time. Each list may have up to
// [protocol.MaxOpenBytes] on its way, and on a slow link these bytes wait in the broker. The broker closes the
// connection of a client for which more than 16 MiB wait for a second. Then every watch would have to start
// again.
const maxLists = 12

// Limits for shared requests. Watches that come while one is reached share the next request.
const (
	maxShared    = 2   // that are unanswered
	sharedRate   = 200 // a second
	sharedAtOnce = 50  // without a pause before
)

func newResyncs(c *Client) *resyncs {
	return &resyncs{
		c: c, lists: make(chan struct{}, maxLists), alarm: make(chan struct{}, 1),
		shared: make(chan struct{}, maxShared), limiter: rate.NewLimiter(sharedRate, sharedAtOnce),
	}
}

// nextVerification returns when the watches verify next, with a random part. It is the same time for all,
// so that they can share a request.
func (r *resyncs) nextVerification() time.Time {
	r.mu.Lock()
	defer r.mu.Unlock()
	if now, d := time.Now(), r.c.o.Verify; !r.verify.After(now) {
		r.verify = now.Add(d - d/5 + rand.N(2*d/5))
	}
	return r.verify
}

// add says that a watch may have to resync. The caller must hold w.mu.
func (r *resyncs) add(w *Watch) {
	if w.resyncing {
		return
	}
	w.resyncing = true
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.ended:
	case w.o.Raw || w.listed || !strings.ContainsAny(w.pattern, "*>"):
		r.waiting = append(r.waiting, w)
		wake(r.alarm)
	default: // it needs the state of a pattern
		r.wg.Go(func() {
			if enter(w.running, r.lists) {
				r.resync(w.running, r.lists, []*Watch{w})
			}
		})
	}
}

// run starts shared requests until ctx ends, and then waits for all resyncs.
func (r *resyncs) run(ctx context.Context) {
	for enter(ctx, r.shared) && r.limiter.Wait(ctx) == nil {
		select {
		case <-r.alarm:
		case <-ctx.Done():
			continue
		}
		r.mu.Lock()
		watches := r.waiting
		r.waiting = nil
		r.mu.Unlock()
		r.wg.Go(func() { r.resync(ctx, r.shared, watches) })
	}
	r.mu.Lock()
	r.ended = true
	r.mu.Unlock()
	r.wg.Wait()
}

// enter waits for a turn of a semaphore, and returns false if ctx ends before.
func enter(ctx context.Context, turns chan<- struct{}) bool {
	select {
	case turns <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}

// resync resyncs watches, and gives back the turn that the caller has taken. If that fails for long, the consumers
// of the watches learn the reason; see [Watch.check].
func (r *resyncs) resync(ctx context.Context, turns chan struct{}, watches []*Watch) {
	err := r.share(ctx, turns, watches)
	<-turns
	pause := leastPause
	if err != nil && ctx.Err() == nil {
		pause = failedPause
		r.c.o.Logger.Debug("cannot resync yet", "watches", len(watches), "pattern", watches[0].pattern, "error", err)
	}
	sleep(ctx, pause/2+rand.N(pause))
	for _, w := range watches {
		w.resynced(err)
	}
}
