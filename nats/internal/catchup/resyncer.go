package catchup

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Resyncer runs the resyncs of all of a client's watches. Watches that expect a small reply share
// requests: those that need only recent changes, and those on a single key. The state of a pattern
// may be large, so a watch that needs it gets its own list, paced by its consumer. A replay counts
// as such a list.
type Resyncer struct {
	client  Client
	timeout time.Duration
	logger  *slog.Logger
	shared  chan struct{} // semaphore for shared requests
	lists   chan struct{} // semaphore for watches that receive their own list
	sharing
	wg     sync.WaitGroup
	wakeup chan struct{} // one slot: waiting is not empty

	mu      sync.Mutex
	waiting []Watch // may have to resync, and can share a request
	ended   bool    // no more resyncs start

	// Of the routine resyncs.
	fastest, last time.Duration
	lastEnd       time.Time
}

// MaxLists limits how many of a client's watches receive their own list at a time. Each list may
// have [protocol.MaxOpenBytes] in flight, which on a slow link pile up in the NATS server. The
// server disconnects a client with more than 16 MiB pending for a second, and then every watch
// would have to start over.
const MaxLists = 12

// Slot is a watch's turn to receive its own list. Watches that may share a request get the zero Slot.
type Slot struct{ lists chan struct{} }

// Alone reports whether the watch has the request to itself.
func (s Slot) Alone() bool { return s.lists != nil }

// Release lets another watch list while this one waits for its consumer. Reacquire must follow.
func (s Slot) Release()   { <-s.lists }
func (s Slot) Reacquire() { s.lists <- struct{}{} }

const (
	// minResyncPause separates the resyncs of a running watch. One with broad links may have to
	// ask for each change, and would otherwise saturate the nodes; see TestResyncsArePaced.
	minResyncPause    = 50 * time.Millisecond
	failedResyncPause = 500 * time.Millisecond // after a resync that has failed

	// A fleet of such watches needs more: each pauses for yieldFactor times as long as its request was
	// delayed beyond the usual jitter, up to maxYield. Together they then leave the nodes idle enough
	// for writes.
	usualJitter = 5 * time.Millisecond
	yieldFactor = 100
	maxYield    = 800 * time.Millisecond
	// A delay counts only if the request before it, within this time, was delayed too. A node confirms
	// once a second that it is current, which delays one request if the leader is far away.
	yieldMemory = 2 * time.Second

	// A watch that lacks a previous value has a change waiting, so its pause is shorter while the nodes
	// reply promptly. It grows with their delay, and reaches minResyncPause at usualJitter.
	minPreviousPause = 5 * time.Millisecond
)

// maxShared limits the shared requests in flight. Watches that arrive at the limit share the next
// request.
const maxShared = 2

// New returns the Resyncer of a client whose requests have the given timeout.
func New(client Client, timeout time.Duration, logger *slog.Logger) *Resyncer {
	return &Resyncer{
		client: client, timeout: timeout, logger: logger,
		shared: make(chan struct{}, maxShared), lists: make(chan struct{}, MaxLists), wakeup: make(chan struct{}, 1),
	}
}

// Add queues a watch that may need a resync, unless it is already queued. If alone is true, it gets
// its own list, for as long as ctx lasts. The caller must hold the watch's lock.
func (r *Resyncer) Add(ctx context.Context, w Watch, alone bool) {
	s := w.Schedule()
	if s.queued {
		return
	}
	s.queued = true
	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case r.ended:
	case alone:
		r.wg.Go(func() {
			if timing.Acquire(ctx, r.lists) {
				r.resync(ctx, r.lists, []Watch{w})
			}
		})
	default:
		r.waiting = append(r.waiting, w)
		timing.Wake(r.wakeup)
	}
}

// Run starts shared requests until ctx ends, and then waits for all resyncs.
func (r *Resyncer) Run(ctx context.Context) {
	for timing.Acquire(ctx, r.shared) && ctx.Err() == nil {
		select {
		case <-r.wakeup:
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

// resync resyncs watches, and releases the semaphore slot that the caller acquired. If it keeps
// failing, their schedules become overdue.
func (r *Resyncer) resync(ctx context.Context, turns chan struct{}, watches []Watch) {
	began := time.Now()
	var slot Slot
	if turns == r.lists {
		slot.lists = turns
	}
	routine, err := r.resyncAll(ctx, slot, watches)
	<-turns
	pause := minResyncPause
	if routine != NoReason && err == nil {
		pause = r.yieldAfter(routine, time.Since(began))
	}
	if err != nil && ctx.Err() == nil {
		pause = failedResyncPause
		r.logger.Debug("cannot resync yet", "watches", len(watches), "pattern", watches[0].Pattern(), "error", err)
	}
	var pausing []Watch
	for _, w := range watches {
		if !w.Schedule().paced.Swap(true) && err == nil {
			w.End(nil)
		} else {
			pausing = append(pausing, w)
		}
	}
	if len(pausing) == 0 {
		return
	}
	timing.Sleep(ctx, timing.Between(pause/2, pause*3/2))
	for _, w := range pausing {
		w.End(err)
	}
}

// yieldAfter returns the pause after a routine resync that took this long.
func (r *Resyncer) yieldAfter(reason Reason, took time.Duration) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.fastest = min(cmp.Or(r.fastest, took), took)
	var delay time.Duration
	if time.Since(r.lastEnd) < yieldMemory+took {
		delay = min(took, r.last) - r.fastest
	}
	r.last, r.lastEnd = took, time.Now()
	if reason == PreviousUnknown && delay < usualJitter {
		return max(delay*(minResyncPause/usualJitter), minPreviousPause)
	}
	return min(max(yieldFactor*(delay-usualJitter), minResyncPause), maxYield)
}

// resyncTimeout limits the wait for the first chunk of a reply, if no other watch is waiting.
const resyncTimeout = time.Minute

// WithTimeout limits the wait for the first chunk of a reply. A request that starts over forfeits
// its backoff and its place in a node's queue, so it gives up after the client's timeout only if
// it holds up other watches.
func (r *Resyncer) WithTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, yield := context.WithCancelCause(ctx)
	timer := time.AfterFunc(r.timeout, func() {
		r.mu.Lock()
		defer r.mu.Unlock()
		if len(r.waiting) > 0 || len(r.lists) == cap(r.lists) {
			yield(context.DeadlineExceeded)
		}
	})
	ctx, cancel := context.WithTimeout(ctx, max(resyncTimeout, r.timeout))
	return ctx, func() {
		timer.Stop()
		cancel()
		yield(nil)
	}
}
