package natstest

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// Patience limits every wait in a test. It is long, because it is only reached if the test
// fails.
const Patience = 60 * time.Second

var errPatience = errors.New("the test has waited long enough")

// Context returns a context that ends with the test, or after [Patience].
func Context(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeoutCause(context.Background(), Patience, errPatience)
	t.Cleanup(cancel)
	return ctx
}

// Receive returns the next value from a channel. If none comes, the test fails with a message
// that begins with what.
func Receive[T any](t testing.TB, ctx context.Context, what string, from <-chan T) T {
	t.Helper()
	select {
	case v := <-from:
		return v
	case <-ctx.Done():
		t.Fatalf("%s: %v", what, context.Cause(ctx))
		panic("unreachable")
	}
}

// Dial returns a connection to url, or to a broker in the process if the options say so. The
// connection is closed when the test ends.
func Dial(t testing.TB, url string, options ...nats.Option) *nats.Conn {
	t.Helper()
	options = append([]nats.Option{
		nats.MaxReconnects(-1),
		nats.ReconnectWait(time.Millisecond),
		nats.ReconnectJitter(0, 0),
		nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), // the default handler prints errors
	}, options...)
	return Connect(t, url, options...)
}

// Flush waits until the broker has processed everything that was sent on conn.
func Flush(t testing.TB, ctx context.Context, conn *nats.Conn) {
	t.Helper()
	if err := conn.FlushWithContext(ctx); err != nil {
		t.Fatalf("flush: %v", err)
	}
}

// GoroutineIn reports whether a goroutine is in one of the functions. Each is given by a part of
// its name.
func GoroutineIn(functions ...string) bool {
	buf := make([]byte, 1<<20)
	stacks := string(buf[:runtime.Stack(buf, true)])
	return slices.ContainsFunc(functions, func(f string) bool { return strings.Contains(stacks, f) })
}

// WantNoGoroutineIn waits until no goroutine is in any of the functions.
func WantNoGoroutineIn(t testing.TB, functions ...string) {
	t.Helper()
	wait.Eventually(t, fmt.Sprintf("no goroutine is left in %v", functions), func() bool { return !GoroutineIn(functions...) })
}
