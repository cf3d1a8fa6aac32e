package connect

import (
	"context"
	"os/signal"
	"syscall"
	"time"
)

// StopTimeout is how long a command may take to end after a signal.
const StopTimeout = time.Second

// Interruptible runs a command until it ends. If ctx ends first, the command has the time wait to end by
// itself. It may be blocked, by a pipe that nobody reads or a server that does not answer. Then it
// returns the exit code stuck, and the command ends with the process.
func Interruptible(ctx context.Context, wait time.Duration, stuck int, command func() int) int {
	done := make(chan int, 1)
	go func() { done <- command() }()
	select {
	case code := <-done:
		return code
	case <-ctx.Done():
	}
	select {
	case code := <-done:
		return code
	case <-time.After(wait):
		return stuck
	}
}

// CancelOnHangup returns a context that also ends when the terminal is closed, so that a command does not outlive this
// process.
func CancelOnHangup(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) { // by nohup
		return ctx, func() {}
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// Notify sends to a channel with one slot, and does nothing if the slot is taken.
func Notify(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// WaitAtMost calls f, and abandons it after limit. Any call into nats.go can block for seconds on a dead connection,
// whatever its context says, and must not delay an exit.
func WaitAtMost(limit time.Duration, f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	select {
	case <-done:
	case <-time.After(limit):
	}
}
