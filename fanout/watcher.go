package fanout

import (
	"context"
	"fmt"
	"iter"
	"runtime"
)

// Watcher receives the events of one key or pattern through a bounded buffer. Get one from
// [Registry.WatchKey] or [Registry.Watch], and call Stop when it is no longer needed.
//
// A Watcher has no goroutine. Its consumer pulls events with [Watcher.Next], [Watcher.Events],
// [Watcher.TryNext] or [Watcher.Chan]. A stalled consumer delays neither writes nor other watchers. All
// watchers share the events, so do not modify them or their values; see [Event].
//
// Usually one goroutine receives. If several do, each event goes to one of them. Any goroutine may call the
// other methods.
//
// If a Watcher becomes unreachable without Stop, the garbage collector eventually stops it. Do not rely on
// that. The zero Watcher is closed.
type Watcher struct {
	// Callers hold the Watcher; the registry and the contexts hold only inner. So an unreachable
	// Watcher has no consumer, and its finalizer can end it.
	inner *watcher
}

// watcher returns inner. For the zero Watcher it returns one that has ended.
func (w *Watcher) watcher() *watcher {
	if w.inner != nil {
		return w.inner
	}
	zero := &watcher{registry: new(Registry), extra: &extra{err: errZeroWatcher}}
	zero.flags.set(ended, true)
	return zero
}

var errZeroWatcher = fmt.Errorf("%w: the Watcher is a zero value; get one from Registry.Watch", ErrClosed)

// Next waits for the next event and returns it. Do not modify it; see [Event]. When the watcher is closed and
// its buffer is empty, Next returns the error of [Watcher.Err]. When ctx is done, Next returns the cause of
// ctx, even if there is an event. If ctx is nil, the error wraps [ErrBadOption].
//
// A function of a [Snapshot] that calls Next gets [ErrWithinSnapshot] if Next would have to wait for a
// snapshot that is being read. Next detects this only in the goroutine that reads the snapshot. In any other
// goroutine, such as that of an [iter.Pull], it waits until ctx or the watcher ends.
func (w *Watcher) Next(ctx context.Context) (*Event, error) {
	defer runtime.KeepAlive(w)
	if ctx == nil {
		return nil, fmt.Errorf("%w: the context is nil", ErrBadOption)
	}
	if ctx.Err() != nil {
		return nil, context.Cause(ctx)
	}
	done := ctx.Done()
	inner := w.watcher()
	e, wake, err := inner.receive(true, false)
	for e == nil && err == nil {
		if inner.flags.has(readingSnapshot) && withinSnapshot() {
			inner.stopWaiting()
			return nil, fmt.Errorf("%w: Next would wait for a snapshot that is being read; call it after the snapshot function has returned", ErrWithinSnapshot)
		}
		if done == nil {
			<-wake // faster than a select
		} else {
			select {
			case <-wake:
			case <-done:
				inner.stopWaiting()
				return nil, context.Cause(ctx)
			}
		}
		e, wake, err = inner.receive(true, true)
	}
	return e, err
}

// TryNext returns the next event, or false if there is none at the moment. Do not modify it; see [Event].
// TryNext does not wait for new events. However, a watcher that started with history or initial values may
// have to read some of it first. While another consumer does that, TryNext returns false.
func (w *Watcher) TryNext() (*Event, bool) {
	defer runtime.KeepAlive(w)
	e, _, _ := w.watcher().receive(false, false)
	return e, e != nil
}

// Start returns the revision above which the watch started. The watcher receives every matching event above
// it, or a [Lagged] event in its place, and no event at or below it. Only the state of [WithInitial] has
// lower revisions.
func (w *Watcher) Start() uint64 {
	defer runtime.KeepAlive(w)
	inner := w.watcher()
	inner.mu.Lock()
	defer inner.mu.Unlock()
	return inner.startRevision
}

// Ready returns a channel for use in a select. It receives a value when there are events, or when the watcher
// has closed. One value may stand for many events, so call TryNext until it returns false, and then check
// Err. Once the watcher is closed, each TryNext sends another value to wake other consumers. Every call
// returns the same channel.
func (w *Watcher) Ready() <-chan struct{} {
	defer runtime.KeepAlive(w)
	return w.watcher().ready()
}

// Events returns an iterator over the events, which must not be modified; see [Event]. It waits for new ones like Next, and ends with the
// watcher; then see [Watcher.Err]. In a function of a [Snapshot] it also ends where Next would
// return [ErrWithinSnapshot].
func (w *Watcher) Events() iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		for {
			e, err := w.Next(context.Background())
			if err != nil || !yield(e) {
				return
			}
		}
	}
}

// Err returns nil until the watcher closes, and then the reason: [ErrClosed], [ErrLagged] with the policy
// [Cancel], [ErrSnapshot], or the cause of the context passed to Watch.
func (w *Watcher) Err() error {
	defer runtime.KeepAlive(w)
	inner := w.watcher()
	inner.mu.Lock()
	defer inner.mu.Unlock()
	return inner.endError()
}

// Dropped returns how many events were lost because the buffer was full. Events that the policy [Conflate]
// replaced are not lost. Events that the dispatcher missed are not known to the watcher; [Stats] counts them
// as Lost.
func (w *Watcher) Dropped() uint64 {
	defer runtime.KeepAlive(w)
	inner := w.watcher()
	inner.mu.Lock()
	defer inner.mu.Unlock()
	return inner.dropped
}

// Stop closes the watcher and drops its buffer. After Stop has returned, no consumer receives another event.
// Any goroutine may call Stop, even more than once, within a loop over Events, or in a function of a
// [Snapshot].
//
// Stop does not wait for a function of a Snapshot that is running. When that function returns, its result is
// dropped and the snapshot is closed.
func (w *Watcher) Stop() {
	defer runtime.KeepAlive(w)
	inner := w.watcher()
	inner.end(ErrClosed, false)
	inner.mu.Lock()
	var a *adapter
	if inner.extra != nil {
		a = inner.extra.adapter
	}
	stateRead := inner.flags.has(readingSnapshot)
	inner.mu.Unlock()
	if a == nil || stateRead && !a.sending.Load() {
		return // the goroutine of Chan may be reading the snapshot, and calling Stop there
	}
	<-a.done
}

// abandoned is the finalizer of Watcher.
func (w *Watcher) abandoned() { w.inner.end(ErrClosed, false) }
