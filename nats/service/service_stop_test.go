package service_test

import (
	"errors"
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestServiceStopAnswersWrites checks that Stop waits until the backend has results for all
// proposed writes and they are answered.
func TestServiceStopAnswersWrites(t *testing.T) {
	const n = 10
	backend := kvtest.NewBackend()
	backend.Applied = make(chan struct{})
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	for i := range n {
		k.Send(r, i, "kv.put.a", "v")
	}
	wait.Eventually(t, "all writes were proposed", func() bool { writes, _ := backend.Count(); return writes == n })
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		k.Service.Stop()
	}()
	wait.Eventually(t, "clients get an error that there are no responders", func() bool {
		_, err := k.Client.RequestWithContext(k.Ctx, "kv.get.a", nil)
		return errors.Is(err, nats.ErrNoResponders)
	})
	select {
	case <-stopped:
		t.Fatal("Stop returned before the proposed writes were answered")
	default:
	}
	close(backend.Applied)
	for want := range n {
		if i, got := k.Next(r); i != want || got.Revision != uint64(want+1) {
			t.Fatalf("reply %d is for request %d and says %+v", want, i, got)
		}
	}
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	natstest.WantNoGoroutineIn(t, "service.(*Service)")
}

// TestServiceStopAnswersReads checks that reads that wait for a proof of leadership are refused
// when the service stops.
func TestServiceStopAnswersReads(t *testing.T) {
	for range 10 { // a select among several ready channels chooses at random
		stopWithWaitingReads(t)
	}
}

func stopWithWaitingReads(t *testing.T) {
	const n = 10
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, n)
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	k.Send(r, 0, "kv.get.a", "")
	natstest.Receive(t, k.Ctx, "the proof begins", backend.Entered)
	for i := 1; i < n; i++ {
		k.Send(r, i, "kv.get.a", "")
	}
	wait.Eventually(t, "the others wait", func() bool { return k.Service.WaitingReads() == n-1 })
	k.Service.Stop()
	for want := range n {
		if i, got := k.Next(r); i != want || got.Code != protocol.CodeUnavailable {
			t.Fatalf("reply %d is for request %d and says %+v, want 503", want, i, got)
		}
	}
	if log := k.Log.String(); strings.Contains(log, "request failed") {
		t.Errorf("stopping the service was logged as a failure:\n%s", log)
	}
	natstest.WantNoGoroutineIn(t, "service.(*Service)")
}

// TestServiceStopRefusesReads checks the same for reads that have arrived but were not
// processed yet.
func TestServiceStopRefusesReads(t *testing.T) {
	t.Parallel()
	const n = 50
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	release := k.Service.Hold() // the handler has to wait
	for i := range n {
		k.Send(r, i, "kv.get.a", "")
	}
	natstest.Flush(t, k.Ctx, k.Client)
	natstest.Flush(t, k.Ctx, k.Service.Conn()) // all requests have arrived
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		k.Service.Stop()
	}()
	wait.Eventually(t, "the service is stopping", func() bool { return k.Service.Left() })
	release()
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	answered := make(map[int]bool)
	for range n {
		i, got := k.Next(r)
		if answered[i] || got.Code != protocol.CodeUnavailable {
			t.Fatalf("request %d gets %+v, want 503", i, got)
		}
		answered[i] = true
	}
}

// TestServiceStopRefusesWaitingWrites checks that writes that were not proposed when the service
// stops are refused, and are not proposed later.
func TestServiceStopRefusesWaitingWrites(t *testing.T) {
	t.Parallel()
	const n = 1000
	backend := kvtest.NewBackend()
	backend.Propose = make(chan struct{})
	k := kvtest.Start(t, backend)
	r := k.Inbox(n)
	for i := range n {
		k.Send(r, i, "kv.put.a", "v")
	}
	natstest.Flush(t, k.Ctx, k.Client)
	natstest.Flush(t, k.Ctx, k.Service.Conn()) // all requests have arrived,
	backend.Propose <- struct{}{}              // and one was proposed
	if i, got := k.Next(r); i != 0 || got.Revision != 1 {
		t.Fatalf("request %d gets %+v", i, got)
	}
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		k.Service.Stop()
	}()
	wait.Eventually(t, "the service is stopping", func() bool { return k.Service.Left() })
	close(backend.Propose)
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	proposed, _ := backend.Count()
	answered := make(map[int]bool)
	for range n - 1 {
		i, got := k.Next(r)
		if answered[i] || (got.Code != protocol.CodeUnavailable) != (i < proposed) {
			t.Fatalf("%d were proposed; request %d gets %+v", proposed, i, got)
		}
		answered[i] = true
	}
	if after, _ := backend.Count(); after != proposed {
		t.Errorf("%d writes were proposed when Stop returned, and %d later", proposed, after)
	}
}
