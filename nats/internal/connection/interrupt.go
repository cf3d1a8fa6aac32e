package connection

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A call whose context has ended gets graceTicks ticks to return its own, more specific error.
// Counting ticks keeps a pause of the whole process from using up that time.
const (
	graceTick  = 10 * time.Millisecond
	graceTicks = 10
)

// ErrBlocked is the reason for which [Interruptible] abandons a call.
var ErrBlocked = errors.New("the connection is blocked by a reconnect or a stalled write")

// Interruptible returns the result of call, or an error that matches [ErrBlocked] and the cause of
// ctx if call is still running 100 ms after ctx has ended. If an abandoned call succeeds later, its
// result is passed to discard, which may be nil.
//
// Nearly every method of a nats.go connection takes one mutex, and nats.go holds it for seconds
// while it dials, waits for a handshake or writes to a full socket, so code that has to honor a
// context uses the connection only inside Interruptible. Because call may outlive its caller, the
// two must not share mutable memory.
func Interruptible[T any](ctx context.Context, call func() (T, error), discard func(T)) (T, error) {
	if ctx == nil {
		return call() // which rejects the context
	}
	type result struct {
		value T
		err   error
	}
	done := make(chan result)
	go func() {
		value, err := call()
		done <- result{value, err}
	}()
	select {
	case r := <-done:
		return r.value, r.err
	case <-ctx.Done():
	}
	for range graceTicks {
		select {
		case r := <-done:
			return r.value, r.err
		case <-time.After(graceTick):
		}
	}
	go func() {
		if r := <-done; r.err == nil && discard != nil {
			discard(r.value)
		}
	}()
	var zero T
	return zero, fmt.Errorf("nats: %w: %w", ErrBlocked, context.Cause(ctx))
}

// PublishBestEffort publishes a message whose loss is harmless. It stops waiting for the connection
// when ctx ends.
func (c *Conn) PublishBestEffort(ctx context.Context, subject, data string) {
	Interruptible(ctx, func() (struct{}, error) { return struct{}{}, c.nc.Publish(subject, []byte(data)) }, nil)
}
