package connect

import (
	"context"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"
)

// StopTimeout is how long a command may take to exit after a signal.
const StopTimeout = time.Second

// Interruptible runs a command and returns its exit code. Once ctx is done, the command has wait to
// return. It may be blocked on a pipe that nobody reads or a server that does not respond, in which
// case Interruptible returns the code stuck, and the command dies with the process.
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

// CancelOnHangup returns a context that is also canceled when the terminal closes, so that a child
// process does not outlive this one.
func CancelOnHangup(ctx context.Context) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) { // by nohup
		return ctx, func() {}
	}
	return signal.NotifyContext(ctx, syscall.SIGHUP)
}

// CancelOnTerminalHangup is [CancelOnHangup] for a process that was started in a terminal. Any other
// survives SIGHUP, which operators send to reload a service, and says so.
func CancelOnTerminalHangup(ctx context.Context, reporter *Reporter) (context.Context, context.CancelFunc) {
	if signal.Ignored(syscall.SIGHUP) || IsTerminal(os.Stdin) || IsTerminal(os.Stdout) || IsTerminal(os.Stderr) {
		return CancelOnHangup(ctx)
	}
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP) // child processes would inherit signal.Ignore
	var wg sync.WaitGroup
	wg.Go(func() {
		for range hangups {
			reporter.Printf("ignoring SIGHUP; changes take effect without a signal")
		}
	})
	return ctx, sync.OnceFunc(func() {
		signal.Stop(hangups)
		close(hangups)
		WaitAtMost(StopTimeout, wg.Wait) // nobody may be reading the log
	})
}

// IgnoreRepeatedSignals keeps a second SIGINT or SIGTERM from killing the process, until stop is
// called. timeout(1) sends two at the same time, which would cut short a cleanup that [Interruptible]
// limits anyway.
func IgnoreRepeatedSignals() (stop func()) {
	_, stop = signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	return stop
}

// WaitAtMost calls f, and abandons it after limit. Any call into nats.go can block for seconds on a
// dead connection, whatever its context says, and must not delay an exit.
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
