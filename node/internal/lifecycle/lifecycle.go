// Package lifecycle closes the parts of a node in the reverse order of their start. It also tells
// whether the node is closing, which calls must finish first, and why a node has stopped by itself.
package lifecycle

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Life is the lifecycle of one node. Its methods may be called from any goroutine. Only Spawn, OnClose
// and Close must not be called at the same time.
type Life struct {
	leaving context.Context // cancelled when Close is called
	leave   context.CancelFunc
	parts   []part
	ending  atomic.Value // string: name of the part that Close ends now

	closeMu sync.RWMutex // held for reading while a call is added to calls
	calls   sync.WaitGroup
	closed  chan struct{}
	err     error // result of Close; set before closed is closed

	fail    sync.Once
	failed  chan struct{}
	failure error // set before failed is closed
}

// part is a part of the node that Close has to end.
type part struct {
	name string
	end  func() error
}

// New returns the Life of a node that is about to start.
func New() *Life {
	l := &Life{closed: make(chan struct{}), failed: make(chan struct{})}
	l.leaving, l.leave = context.WithCancel(context.Background())
	return l
}

// OnClose registers a function that ends a part of the node.
func (l *Life) OnClose(name string, end func() error) {
	l.parts = append(l.parts, part{name, end})
}

// Spawn starts a goroutine. Close cancels its context and waits for it, in its turn among the parts.
func (l *Life) Spawn(name string, run func(context.Context)) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { run(ctx) })
	l.OnClose(name, func() error {
		cancel()
		wg.Wait()
		return nil
	})
}

// StayOpen makes [Life.AwaitCalls] wait until Done is called. It fails with [errs.ErrClosed] once Close
// was called.
func (l *Life) StayOpen() error {
	l.closeMu.RLock()
	defer l.closeMu.RUnlock()
	if l.Closing() {
		return errs.ErrClosed
	}
	l.calls.Add(1)
	return nil
}

// Done ends a call that began with StayOpen.
func (l *Life) Done() { l.calls.Done() }

// AwaitCalls waits until Done was called for each successful StayOpen. A part of the node calls it when
// it closes.
func (l *Life) AwaitCalls() { l.calls.Wait() }

// Closing reports whether Close was called.
func (l *Life) Closing() bool { return l.leaving.Err() != nil }

// Context returns a context that is cancelled when Close is called.
func (l *Life) Context() context.Context { return l.leaving }

// Close ends all parts. It calls begin before that, and the function that begin returned afterwards. A
// second call waits for the first one and returns its result.
func (l *Life) Close(begin func() (end func() bool)) error {
	l.closeMu.Lock() // waits until StayOpen has counted calls that came before
	first := !l.Closing()
	l.leave()
	l.closeMu.Unlock()
	if !first {
		<-l.closed
		return l.err
	}
	defer close(l.closed)
	defer begin()()
	var failed []error
	for i := len(l.parts) - 1; i >= 0; i-- {
		l.ending.Store(l.parts[i].name)
		if err := l.parts[i].end(); err != nil {
			failed = append(failed, fmt.Errorf("node: stop %s: %w", l.parts[i].name, err))
		}
	}
	l.parts = nil
	l.err = errors.Join(failed...)
	return l.err
}

// Ending returns the name of the part that Close waits for, or "" before Close.
func (l *Life) Ending() string {
	name, _ := l.ending.Load().(string)
	return name
}

// Fail records why the node stops by itself. Only the first error counts. Fail does not block.
func (l *Life) Fail(err error) {
	l.fail.Do(func() {
		l.failure = err
		close(l.failed)
	})
}

// Failed returns a channel that is closed when the node has stopped by itself.
func (l *Life) Failed() <-chan struct{} { return l.failed }

// Err returns the error of Fail, or nil.
func (l *Life) Err() error {
	select {
	case <-l.failed:
		return l.failure
	default:
		return nil
	}
}
