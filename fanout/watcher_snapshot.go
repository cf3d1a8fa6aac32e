package fanout

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
)

// Snapshot is the state at one revision, for watchers that start with it ([WithInitial]).
//
// Its functions may call any method of the watcher and the registry. However, they cannot receive from the
// watcher that reads them: [Watcher.Next] returns [ErrWithinSnapshot], a loop over [Watcher.Events] ends, and
// a receive from [Watcher.Chan] blocks forever. If one of the functions panics, the watcher closes with
// [ErrSnapshot]. The panic does not reach the consumer.
type Snapshot struct {
	// Revision is the revision of the state, which includes all changes up to it and none above.
	Revision uint64
	// Next returns one entry at a time, each as the [Put] event of its last change, and then nil. It is
	// called in the consumer's goroutine, or in that of [Watcher.Chan], when the consumer receives. There is
	// only one call at a time, and none after Close. A slow Next delays only the consumers of this watcher.
	Next func() *Event
	// Close releases the state. It may be nil. It is called once: after the last entry, or when the watcher
	// closes earlier. If Next is running at that time, Close is called when Next has returned.
	Close func()
}

// read returns the next entry, or nil if there is none.
func (s *Snapshot) read() (e *Event, err error) {
	err = callSnapshot("Snapshot.Next", func() { e = s.Next() })
	return e, err
}

// release closes the snapshot.
func (s *Snapshot) release() error {
	if s.Close == nil {
		return nil
	}
	return callSnapshot("Snapshot.Close", s.Close)
}

// snapshot calls RegistryOptions.Snapshot.
func (o *RegistryOptions) snapshot(f Filter) (s Snapshot, err error) {
	panicked := catchPanic("RegistryOptions.Snapshot", func() { s, err = o.Snapshot(f) })
	if panicked != nil {
		return Snapshot{}, panicked
	}
	return s, err
}

// errGoroutineEnded ends a watcher if a function of its snapshot ends the goroutine in which it was
// called, by [runtime.Goexit] or by FailNow of a test.
var errGoroutineEnded = fmt.Errorf("%w: one of its functions terminated the consumer's goroutine (runtime.Goexit)", ErrSnapshot)

// catchPanic calls a function of the owner and returns its panic as an error. It may run in a
// goroutine that has nothing to do with the owner, such as that of Chan, of an ending context or of
// the garbage collector.
func catchPanic(name string, call func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %s: %w", ErrSnapshot, name, &PanicError{Value: p, Stack: debug.Stack()})
		}
	}()
	call()
	return nil
}

// callSnapshot is catchPanic for the functions of a Snapshot. withinSnapshot looks for its name.
func callSnapshot(name string, call func()) error { return catchPanic(name, call) }

// withinSnapshot reports whether a function of a Snapshot called it, in the same goroutine. Such a
// caller must not wait for the snapshot, because it would wait for itself. Only the stack tells
// that.
func withinSnapshot() bool {
	callers := make([]uintptr, 1<<10)
	frames := runtime.CallersFrames(callers[:runtime.Callers(1, callers)])
	for more := true; more; {
		var frame runtime.Frame
		if frame, more = frames.Next(); strings.HasSuffix(frame.Function, "/fanout.callSnapshot") {
			return true
		}
	}
	return false
}
