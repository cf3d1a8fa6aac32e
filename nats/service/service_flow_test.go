package service_test

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestServiceKeepsOrder checks that requests from one client to one endpoint are proposed and
// answered in the order in which they were sent.
func TestServiceKeepsOrder(t *testing.T) {
	t.Parallel()
	const n = 1000
	k := kvtest.Start(t, kvtest.NewBackend())
	r := k.Inbox(n)
	for i := range n {
		k.Send(r, i, fmt.Sprintf("kv.put.k%d", i), "v")
	}
	for want := range n {
		i, got := k.Next(r)
		if i != want || got.Revision != uint64(want+1) {
			t.Fatalf("reply %d is for request %d and says %+v", want, i, got)
		}
	}
	for i, call := range k.Backend.Writes() {
		if want := fmt.Sprintf("put k%d", i); call != want {
			t.Fatalf("write %d is %q, want %q", i, call, want)
		}
	}
}

// TestServiceBoundsWrites checks that while the backend hangs only a limited number of writes
// waits. Further ones are refused at once with CodeBusy, and are not proposed.
func TestServiceBoundsWrites(t *testing.T) {
	t.Parallel()
	const sent = service.MaxWrites + 500
	const least = service.MaxWrites - 2 // that are accepted, because there must be room for each endpoint
	backend := kvtest.NewBackend()
	backend.Applied = make(chan struct{})
	k := kvtest.Start(t, backend)
	r := k.Inbox(sent)
	for i := range sent {
		k.Send(r, i, "kv.put.a", "v")
	}
	busy := 0
	refused := func() {
		t.Helper()
		if i, got := k.Next(r); got.Code != protocol.CodeBusy || i < least {
			t.Fatalf("the backend hangs, and request %d gets %+v", i, got)
		}
		busy++
	}
	for range sent - service.MaxWrites {
		refused()
	}
	if got := k.Request("kv.get.none", "", nil); got.Code != protocol.CodeNotFound {
		t.Errorf("a read had to wait for the writes: %+v", got)
	}
	k.Send(r, sent, "kv.delete.a", "")
	refused()
	close(backend.Applied)
	done := 0
	for done+busy < sent+1 {
		if _, got := k.Next(r); got.Code == protocol.CodeBusy {
			busy++
		} else if done++; got.Revision != uint64(done) {
			t.Fatalf("write %d is answered with %+v", done, got)
		}
	}
	if writes, _ := backend.Count(); writes != done || done < least {
		t.Errorf("%d writes were proposed and %d done, want %d", writes, done, service.MaxWrites)
	}
}

// delayed is a backend whose writes do not hold up others.
type delayed struct {
	*kvtest.Backend
	done chan struct{}
}

func (d delayed) Write(protocol.Operation, string) service.Pending { return d }
func (d delayed) Wait() (uint64, error)                            { <-d.done; return 1, nil }
func (d delayed) Delayed()                                         {}

// TestServiceBoundsDelayedWrites checks the same for writes that do not wait for each other.
func TestServiceBoundsDelayedWrites(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	k.Service.Stop()
	b := delayed{k.Backend, make(chan struct{})}
	s, err := service.Start(b, service.Options{Conn: natstest.Dial(t, "", protocol.InProcess(k.Broker)), Version: "1.2.3"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Stop)
	r := k.Inbox(service.MaxWrites + 1)
	for i := range service.MaxWrites + 1 {
		k.Send(r, i, "kv.put.a", "v")
	}
	if i, got := k.Next(r); got.Code != protocol.CodeBusy || i != service.MaxWrites {
		t.Errorf("%d writes are in progress, and request %d gets %+v", service.MaxWrites, i, got)
	}
	close(b.done)
	for range service.MaxWrites {
		if i, got := k.Next(r); got.Revision != 1 {
			t.Fatalf("request %d gets %+v", i, got)
		}
	}
}

// TestServiceSharesProofs checks that all reads that arrive during a proof of leadership share
// the next one. No read may be answered by a proof that began before it arrived.
func TestServiceSharesProofs(t *testing.T) {
	t.Parallel()
	const sharing = 50
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, 10)
	backend.Entries["a"] = protocol.Entry{Value: []byte("old"), Revision: 1}
	k := kvtest.Start(t, backend)
	r := k.Inbox(sharing + 1)

	k.Send(r, 0, "kv.get.a", "")
	natstest.Receive(t, k.Ctx, "the first proof begins", backend.Entered)
	for i := range sharing {
		k.Send(r, i+1, "kv.get.a", "")
	}
	wait.Eventually(t, "the others wait", func() bool { return k.Service.WaitingReads() == sharing })
	backend.Proof <- nil
	if i, got := k.Next(r); i != 0 || got.Value != "old" {
		t.Fatalf("request %d is answered by the first proof with %+v", i, got)
	}
	natstest.Receive(t, k.Ctx, "the second proof begins", backend.Entered)
	natstest.Flush(t, k.Ctx, k.Client)
	if len(r.Messages) > 0 {
		t.Fatal("a read was answered by a proof that began before it came")
	}
	backend.Mu.Lock()
	backend.Entries["a"] = protocol.Entry{Value: []byte("new"), Revision: 2}
	backend.Mu.Unlock()
	backend.Proof <- nil
	for want := 1; want <= sharing; want++ {
		if i, got := k.Next(r); i != want || got.Value != "new" {
			t.Fatalf("reply %d is for request %d and says %+v", want, i, got)
		}
	}
	if _, proofs := backend.Count(); proofs != 2 {
		t.Errorf("%d proofs, want 2", proofs)
	}

	k.Send(r, 0, "kv.get.a", "")
	backend.Proof <- &protocol.Error{Code: protocol.CodeUnavailable, Description: "another node leads"}
	if _, got := k.Next(r); got.Code != protocol.CodeUnavailable {
		t.Errorf("without a proof a read is answered with %+v", got)
	}
}

func TestServiceBoundsReads(t *testing.T) {
	t.Parallel()
	const extra = 100
	backend := kvtest.NewBackend()
	backend.Proof = make(chan error)
	backend.Entered = make(chan struct{}, 10)
	k := kvtest.Start(t, backend)
	r := k.Inbox(1 + service.MaxReads + extra)
	k.Send(r, 0, "kv.get.a", "")
	natstest.Receive(t, k.Ctx, "the proof begins", backend.Entered)
	for i := range service.MaxReads + extra {
		k.Send(r, 1+i, "kv.get.a", "")
	}
	for range extra {
		if i, got := k.Next(r); got.Code != protocol.CodeBusy || i <= service.MaxReads {
			t.Fatalf("the proof hangs, and request %d gets %+v", i, got)
		}
	}
	backend.Proof <- nil
	backend.Proof <- nil
	for range 1 + service.MaxReads {
		if i, got := k.Next(r); got.Code != protocol.CodeNotFound {
			t.Fatalf("request %d gets %+v", i, got)
		}
	}
}

// TestServiceWithoutReply checks that requests without a reply subject are carried out and not
// answered.
func TestServiceWithoutReply(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	for _, subject := range []string{"kv.put.a", "kv.put", "kv.get", "kv.delete", "kv.get.a", "kv.get.none", "kv.delete.none", "kv.put.%zz"} {
		if err := k.Client.PublishMsg(&nats.Msg{Subject: subject, Data: []byte("v")}); err != nil {
			t.Fatal(err)
		}
		if err := k.Client.PublishMsg(&nats.Msg{Subject: subject, Header: kvtest.IfRev("x")}); err != nil {
			t.Fatal(err)
		}
	}
	for _, op := range []string{"put", "delete", "get"} { // each is processed after the earlier requests to its endpoint
		k.Request("kv."+op+".b", "v", nil)
	}
	if got := k.Request("kv.get.a", "", nil); got.Value != "v" {
		t.Errorf("the write without a reply subject was not made: %+v", got)
	}
}
