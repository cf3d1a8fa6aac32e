package service

import (
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/server/panics"
)

// recovering returns the handler of a read that replies with an error if handle panics.
func (r *responder) recovering(handle nats.MsgHandler) nats.MsgHandler {
	return func(req *nats.Msg) {
		defer panics.Recover(func(err error) { r.reject(req, err) })
		handle(req)
	}
}

// failOnPanic ends a panic, and replies with an error. It must be deferred directly.
func (r *responder) failOnPanic(c caller) {
	if value := recover(); value != nil {
		r.fail(c, panics.AsError(value))
	}
}
