package fanout

import (
	"context"
	"sync/atomic"
)

// adapter sends a watcher's events to the channel of Chan. Only its goroutine sends, and it closes
// the channel when the watcher has ended.
type adapter struct {
	events  chan *Event
	stopped chan struct{} // closed when the watcher is stopped; after that no event may be sent
	done    chan struct{} // closed when the goroutine has ended
	// sending is set while the goroutine may send an event. The goroutine sets it and then checks
	// stopped. Stop closes stopped and then checks sending. So at least one notices the other.
	sending  atomic.Bool
	finished bool // the goroutine sends no further event; guarded by the watcher's mutex
}

// Chan returns a channel of the events, which must not be modified; see [Event]. It is closed when the
// watcher has closed; then see Err. Every call returns the same channel.
//
// The first call starts a goroutine, which takes events from the buffer one at a time and exits when the
// watcher closes. [Watcher.Stop] waits for it, unless the watcher's [Snapshot] is being read. The goroutine
// keeps the watcher alive, so call Stop or cancel its context. Next, TryNext and Ready need no goroutine and
// cost less.
func (w *Watcher) Chan() <-chan *Event {
	inner := w.watcher()
	inner.mu.Lock()
	defer inner.mu.Unlock()
	x := inner.ensureExtra()
	if x.adapter == nil {
		x.adapter = &adapter{events: make(chan *Event), stopped: make(chan struct{}), done: make(chan struct{})}
		go x.adapter.run(w, inner)
	}
	return x.adapter.events
}

func (a *adapter) run(w *Watcher, inner *watcher) {
	defer close(a.done)
	defer close(a.events)
	for {
		e, err := w.Next(context.Background())
		if err != nil {
			inner.mu.Lock()
			a.finished = true
			inner.mu.Unlock()
			return
		}
		a.sending.Store(true)
		select {
		case <-a.stopped: // checked alone first, because a select with a ready receiver chooses at random
			return
		default:
		}
		select {
		case a.events <- e:
		case <-a.stopped:
			return
		}
		a.sending.Store(false)
	}
}
