package consensus

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestGate: no write enters a closed gate, and Close waits until the writes inside have left.
func TestGate(t *testing.T) {
	t.Parallel()
	var g Gate
	for range 2 {
		if !g.Enter() {
			t.Fatal("a new gate is closed")
		}
	}
	closed := make(chan error, 1)
	go func() { closed <- g.Close(wait.Bounded(t)) }()
	wait.Eventually(t, "the gate closes", g.IsClosed)
	if g.Enter() {
		t.Error("a write entered a closed gate")
	}
	g.Leave()
	select {
	case err := <-closed:
		t.Fatalf("Close returned %v while a write was inside", err)
	default:
	}
	g.Leave()
	if err := wait.Within(t, "close", func() error { return <-closed }); err != nil {
		t.Fatal(err)
	}
	g.Open()
	if !g.Enter() {
		t.Fatal("a gate that was opened again is closed")
	}
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if err := g.Close(ended); !errors.Is(err, context.Canceled) || g.IsClosed() {
		t.Errorf("Close with a canceled context: error %v, closed %v; want context canceled and false", err, g.IsClosed())
	}
	g.Leave()
}

// TestGateAllowsConcurrentClose: a node that fails while leaving its cluster shuts Raft down for
// both reasons. Neither call hangs.
func TestGateAllowsConcurrentClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var g Gate
		g.Enter()
		closed := make(chan error, 2)
		for range 2 {
			go func() { closed <- g.Close(context.Background()) }()
		}
		synctest.Wait()
		if len(closed) > 0 {
			t.Error("Close returned while a write was inside")
		}
		g.Leave()
		for range 2 {
			if err := <-closed; err != nil {
				t.Error(err)
			}
		}
	})
}
