// Package panics turns a panic while serving a read into the error of that request, so that a bug
// which one client triggers does not end the process. A read changes no state, so the node can
// continue, provided that the reader releases its turns, slots and locks in deferred calls.
//
// Do not use it for code that changes replicated state, which a panic may leave half changed.
package panics

import (
	"errors"
	"log/slog"
	"runtime/debug"

	"github.com/watchcast/watchcast/fanout"
)

// recovered is a panic as an error. Its text is for the client, so it omits the panic's value, which
// may quote data that the client must not read.
type recovered struct{ cause *fanout.PanicError }

func (recovered) Error() string {
	return "the request hit a bug in the node; report the panic in the node's log"
}

func (r recovered) Unwrap() error { return r.cause }

// AsError returns the result of recover as an error. Call it in the deferred function, where the
// stack still shows the panic.
func AsError(value any) error {
	return recovered{&fanout.PanicError{Value: value, Stack: debug.Stack()}}
}

// Recover ends a panic, and passes it to failed, which should call [Log]. It must be deferred directly.
func Recover(failed func(error)) {
	if value := recover(); value != nil {
		failed(AsError(value))
	}
}

// Catch returns the error of f, or its panic. The caller should pass that to [Log].
func Catch(f func() error) (err error) {
	defer Recover(func(panicked error) { err = panicked })
	return f()
}

// Log logs the panic that err wraps with its stack, and reports whether there is one. A client can
// repeat its request, so log should come from logging.Limit.
func Log(log *slog.Logger, err error, args ...any) bool {
	p, ok := errors.AsType[*fanout.PanicError](err)
	if ok {
		log.Error("a request panicked; please report this bug", append(args, "error", p.Error(), "stack", string(p.Stack))...)
	}
	return ok
}
