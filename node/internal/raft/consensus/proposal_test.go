package consensus

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestInflightTimeoutAndShutdown: the first FreeWrites calls have no timeout, and further calls
// have one until some complete. Before a shutdown, end rejects new calls and waits for those in
// flight.
func TestInflightTimeoutAndShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var calls inflight
		enter := func(want time.Duration, when string) {
			t.Helper()
			if timeout, ok := calls.Enter(); !ok || timeout != want {
				t.Fatalf("%s: timeout = %v, admitted = %v; want %v, true", when, timeout, ok, want)
			}
		}
		for range FreeWrites {
			enter(0, "few calls")
		}
		enter(enqueueTimeout, "one call more than FreeWrites")
		calls.Leave()
		calls.Leave()
		enter(0, "after two answers")
		var ended atomic.Bool
		go func() {
			calls.end()
			ended.Store(true)
		}()
		synctest.Wait()
		if _, ok := calls.Enter(); ok {
			t.Error("a call was admitted after end was called")
		}
		for range FreeWrites - 1 {
			calls.Leave()
		}
		time.Sleep(time.Minute)
		if ended.Load() {
			t.Error("end returned while a call was in flight")
		}
		calls.Leave()
		time.Sleep(time.Second)
		if !ended.Load() {
			t.Error("end did not return after all calls had completed")
		}
	})
}

// TestUncommittedWriteIsNotAcknowledged: the next leader decides its outcome.
func TestUncommittedWriteIsNotAcknowledged(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.lead()
		m.script(failRPC, "n2", "n3")
		if err := <-m.put(); !errors.Is(err, errs.ErrUnknownOutcome) {
			t.Errorf("a write without a quorum returned %v, want ErrUnknownOutcome", err)
		}
		must(t, m.Shutdown())
		if err := <-m.put(); !errors.Is(err, ErrEnded) {
			t.Errorf("a write after the shutdown returned %v, want ErrEnded", err)
		}
	})
}
