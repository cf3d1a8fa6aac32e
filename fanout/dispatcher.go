package fanout

import (
	"context"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
)

// Dispatcher moves events from a [Ring] to the watchers of a [Registry]. The owner starts its goroutine (go
// d.Run(ctx)) and waits for it to return. A Dispatcher never waits for a consumer.
type Dispatcher struct {
	ring      *Ring
	registry  *Registry
	options   DispatcherOptions
	feed      *feed
	started   atomic.Bool
	drainRing bool // Run delivers what is left in the ring before it returns; the producer must have stopped by then

	delivered atomic.Uint64 // highest revision delivered

	// Only the goroutine in Run uses the fields below.
	cursor        *Cursor
	keys          grouping
	gaps          gaps
	progress      progress
	matches       []*watcher // the watchers of patterns that match one event
	inboxes       inboxes    // events collected for the watchers of patterns
	report        lossReport
	priority      priority
	predictor     predictor
	likelyAwaited func(hash uintptr) bool // predictor.waits
	offers        int                     // counted for Delivery.Offers
}

// maxRead bounds the events of one read of the ring; only a batch may exceed it. A large read locks
// and wakes each watcher once for many events, but delays the events that are published meanwhile.
const maxRead = 8192

// NewDispatcher returns a dispatcher from ring to registry. A registry can have only one. The error
// wraps [ErrBadOption].
func NewDispatcher(ring *Ring, registry *Registry, o DispatcherOptions) (*Dispatcher, error) {
	if ring == nil || registry == nil {
		return nil, fmt.Errorf("%w: a dispatcher needs a ring and a registry", ErrBadOption)
	}
	if registry.keys == nil {
		return nil, errZeroRegistry
	}
	if err := o.check(); err != nil {
		return nil, err
	}
	if o.After > 0 && ring.hasFront.Load() {
		return nil, badOption("DispatcherOptions.After", "is %d, but the revisions of a Front start from 1 in each process; leave it unset", o.After)
	}
	d := &Dispatcher{ring: ring, registry: registry, options: o, cursor: ring.Cursor(o.After), keys: grouping{hash: registry.keys.hash, mayHave: registry.keys.mayHave}}
	d.feed = &feed{ring: ring, after: o.After, dispatcher: d}
	d.cursor.skipWakeup = d.feed.skipWakeup
	if !registry.feed.CompareAndSwap(nil, d.feed) {
		d.cursor.Close()
		return nil, fmt.Errorf("%w: the registry already has a dispatcher; create another registry", ErrBadOption)
	}
	d.likelyAwaited = d.predictor.waits
	d.cursor.spin = o.Spin
	if runtime.GOMAXPROCS(0) > 1 {
		d.cursor.kick = make(chan struct{}, 1)
	}
	return d, nil
}

// Run delivers events until ctx ends, and returns the cause of ctx. Every watcher then closes with
// [ErrClosed], although consumers can still drain their buffers. Run may be called once: a second call fails
// with [ErrClosed], and a call without a context with [ErrBadOption].
func (d *Dispatcher) Run(ctx context.Context) error {
	if ctx == nil {
		return fmt.Errorf("%w: the context is nil", ErrBadOption)
	}
	if d.registry == nil {
		return fmt.Errorf("%w: the Dispatcher is a zero value; create it with NewDispatcher", ErrBadOption)
	}
	if !d.started.CompareAndSwap(false, true) {
		return fmt.Errorf("%w: Run may be called only once", ErrClosed)
	}
	defer d.registry.close()
	defer d.cursor.Close()
	running, stop := context.WithCancel(ctx)
	var kicked sync.WaitGroup
	kicked.Go(func() { d.absorbKicks(running) })
	defer kicked.Wait()
	defer stop()
	defer d.progress.stop(d)
	events := make([]*Event, 0, maxRead)
	for ctx.Err() == nil {
		d.skipUnwatched()
		events = d.cursor.Poll(events[:0])
		if len(events) > 0 {
			if d.options.Observe == nil {
				d.deliver(events)
			} else {
				d.deliverObserved(events)
			}
			d.registry.stats.events.Add(uint64(len(events)))
			d.delivered.Store(d.cursor.Last())
			if cap(events) > maxRead {
				events = make([]*Event, 0, maxRead) // a large batch had made it grow
			}
			clear(events) // an idle dispatcher keeps no event alive
		}
		d.report.update(d)
		d.progress.tick(d)
		switch {
		case len(d.gaps.list) > 0 || d.progress.active:
			// Some watchers have not been notified yet, so the loop must not wait.
			d.reportGaps()
			d.progress.notifySome(d)
		case len(events) > 0:
		case d.registry.Len() == 0:
			d.cursor.sleep(ctx) // no spinning: a busy writer would keep an unneeded dispatcher awake
		default:
			d.cursor.wait(ctx)
		}
	}
	for more := d.drainRing; more; more = len(events) > 0 {
		if events = d.cursor.Poll(events[:0]); len(events) > 0 {
			d.deliver(events)
		}
	}
	for len(d.gaps.list) > 0 {
		d.reportGaps() // every watcher learns of its losses before it ends
	}
	d.report.finish(d)
	return context.Cause(ctx)
}

// absorbKicks receives a signal after each wake-up of the dispatcher and does nothing else. Go's
// scheduler puts a goroutine that becomes ready into a slot of the processor that woke it. The
// writer keeps that processor busy, and other processors take work from the slot only after a
// delay. A second goroutine that becomes ready pushes the dispatcher out of the slot into the run
// queue, from where an idle processor takes it at once.
func (d *Dispatcher) absorbKicks(ctx context.Context) {
	for {
		select {
		case <-d.cursor.kick:
		case <-ctx.Done():
			return
		}
	}
}

// Revision returns the revision up to which every event was delivered to the watchers' buffers, or reported
// as lost. Events of unwatched keys count as delivered. Subtract it from [Ring.Revision] to get the
// dispatcher's lag. Any goroutine may call it.
func (d *Dispatcher) Revision() uint64 {
	return max(d.delivered.Load(), d.feed.skipped.Load())
}
