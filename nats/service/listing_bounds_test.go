package service_test

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestListingsAreBounded checks the limits for the number of open lists and for the time without
// an acknowledgement.
func TestListingsAreBounded(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	backend.Fill(2000, 1000)
	var open []*kvtest.ListReader
	for i := range service.MaxListings {
		reader := k.Ask([]string{"kv.list", "kv.since"}[i%2], "", map[bool]nats.Header{true: since("0")}[i%2 == 1])
		if _, _, failure := reader.Next(); failure != nil {
			t.Fatalf("listing %d: %v", i, failure)
		}
		open = append(open, reader)
	}
	for _, reader := range []*kvtest.ListReader{k.Ask("kv.list", "", nil), k.Ask("kv.since", "", since("0"))} {
		if failure := reader.All(); failure == nil || failure.Code != protocol.CodeBusy {
			t.Errorf("one list too many: %v, want 429", failure)
		}
	}
	// A request for the revision alone needs no place.
	if failure := k.Ask("kv.since", "", nil).All(); failure != nil {
		t.Error(failure)
	}
	if failure := open[0].All(); failure != nil {
		t.Fatal(failure)
	}
	wait.Eventually(t, "the place of the list is free", func() bool { return k.Service.OpenListings() < service.MaxListings })
	if failure := k.Ask("kv.list", "", nil).All(); failure != nil {
		t.Error(failure)
	}
}

// TestListingEndsWithItsService checks that Stop answers all open lists with an error and waits
// for them.
func TestListingEndsWithItsService(t *testing.T) {
	backend := kvtest.NewBackend()
	k := kvtest.Start(t, backend)
	b := kvtest.NewReplicaBackend()
	b.Backend = backend
	r := kvtest.StartReplica(t, k.Broker, b)
	backend.Fill(2000, 1000)
	var open []*kvtest.ListReader
	for _, subject := range []string{"kv.list", "kv.stale.list"} {
		for range 3 {
			reader := k.Ask(subject, "", nil)
			for range protocol.MaxOpenChunks {
				if _, _, failure := reader.Next(); failure != nil {
					t.Fatal(failure)
				}
			}
			open = append(open, reader)
		}
	}
	waiting := k.Ask("kv.stale.list", "", nats.Header{protocol.HeaderMinRev: {"1000000"}})
	natstest.Receive(t, k.Ctx, "the list waits for its revision", b.Waiting)
	k.Service.Stop()
	r.Stop()
	if natstest.GoroutineIn("service.(*listings)", "service.(*listing)") {
		t.Error("Stop returned before its listings ended")
	}
	for i, reader := range append(open, waiting) {
		if _, _, failure := reader.Next(); failure == nil || failure.Code != protocol.CodeUnavailable || !strings.HasPrefix(failure.Description, "this node ") {
			t.Errorf("listing %d ends with %v", i, failure)
		}
	}
}

// TestListingAfterStop checks that requests are refused if the subscription delivers them only
// after Stop was called.
func TestListingAfterStop(t *testing.T) {
	t.Parallel()
	for subject, begin := range map[string]func(*testing.T, *kvtest.KV) stopping{
		"kv.list": func(_ *testing.T, k *kvtest.KV) stopping { return k.Service },
		"kv.stale.list": func(t *testing.T, k *kvtest.KV) stopping {
			return kvtest.StartReplica(t, k.Broker, kvtest.NewReplicaBackend())
		},
	} {
		t.Run(subject, func(t *testing.T) {
			for range 10 { // the handler may get the lock several times before Stop does, and process all requests
				k := kvtest.Start(t, kvtest.NewBackend())
				if tooLate(k, begin(t, k), subject) > 0 {
					return
				}
			}
			t.Error("ten times, all requests were processed before the service stopped")
		})
	}
}

// stopping is a service that can be stopped while its handlers wait.
type stopping interface {
	Hold() (release func())
	Left() bool
	Conn() *nats.Conn
	Stop()
}

// tooLate stops s while requests wait for its handlers, and returns how many of them it refuses.
func tooLate(k *kvtest.KV, s stopping, subject string) (refused int) {
	k.T.Helper()
	release := s.Hold()
	var asked []*kvtest.ListReader
	for range service.MaxListings {
		asked = append(asked, k.Ask(subject, "", nil))
	}
	natstest.Flush(k.T, k.Ctx, k.Client)
	natstest.Flush(k.T, k.Ctx, s.Conn()) // all requests have arrived
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		s.Stop()
	}()
	wait.Eventually(k.T, "the service is stopping", s.Left)
	release()
	natstest.Receive(k.T, k.Ctx, "Stop returns", stopped)
	for _, reader := range asked {
		switch failure := reader.All(); {
		case failure == nil:
		case failure.Code != protocol.CodeUnavailable:
			k.T.Errorf("%s: %v, want 503", subject, failure)
		default:
			refused++
		}
	}
	return refused
}
