// Package wait has the one polling loop and the one time limit that tests use to wait for a condition.
package wait

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"time"
)

// Patience limits each wait. All should take milliseconds.
const Patience = 30 * time.Second

// Bounded returns a context that ends after Patience.
func Bounded(t testing.TB) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), Patience)
	t.Cleanup(cancel)
	return ctx
}

// Logger returns a logger that writes warnings and errors to the output of the test.
func Logger(t testing.TB) *slog.Logger {
	return slog.New(slog.NewTextHandler(t.Output(), &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// Within returns the result of f. It fails the test if f does not return within Patience.
func Within[T any](t testing.TB, what string, f func() T) T {
	t.Helper()
	done := make(chan T, 1)
	go func() { done <- f() }()
	select {
	case v := <-done:
		return v
	case <-time.After(Patience):
		t.Fatalf("%s did not return within %v", what, Patience)
		panic("unreachable")
	}
}

// Eventually polls a condition that nothing signals, for up to Patience. Time during which the machine
// did not run this process does not count, because nodes lose their leader in each pause that is longer
// than a lease.
func Eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	const period = 5 * time.Millisecond
	deadline := time.Now().Add(Patience)
	for asked := time.Now(); !condition(); asked = time.Now() {
		began := time.Now()
		if began.After(deadline) {
			t.Fatalf("not within %v: %s", Patience, what)
		}
		pause := max(period, min(4*began.Sub(asked), 20*period)) // leaves processors to the nodes if the condition needs them
		time.Sleep(pause)
		deadline = deadline.Add(time.Since(began) - pause)
	}
}

// Retry is for checks that a busy machine can fail by chance, because they depend on a real timer: a lease that has to be
// renewed, or a fast path that has to beat a timeout. It fails the test if attempt returns an error five times in a row.
// Broken code must make every attempt fail. Prefer testing/synctest or an injected clock where possible.
func Retry(t testing.TB, attempt func() error) {
	t.Helper()
	const attempts = 5
	for i := range attempts {
		err := attempt()
		if err == nil {
			return
		}
		t.Logf("attempt %d: %v", i+1, err)
	}
	t.Fatalf("all %d attempts failed", attempts)
}

// Faster uses [Retry] to check that something takes less than limit. attempt returns how long it took.
func Faster(t testing.TB, what string, limit time.Duration, attempt func() time.Duration) {
	t.Helper()
	Retry(t, func() error {
		if took := attempt(); took >= limit {
			return fmt.Errorf("%s took %v, want less than %v", what, took, limit)
		}
		return nil
	})
}
