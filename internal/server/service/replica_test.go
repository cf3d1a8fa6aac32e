package service_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func TestReplicaChecksOptions(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	conn := natstest.Dial(t, broker.ClientURL())
	if _, err := service.StartReplica(nil, service.Options{Conn: conn, Version: "1.0.0"}); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("StartReplica without a backend = %v, want ErrBadOption", err)
	}
	for name, o := range map[string]service.Options{
		"no connection": {Version: "1.0.0"},
		"bad root":      {Conn: conn, Version: "1.0.0", Subjects: protocol.Subjects{KV: ">"}},
	} {
		if _, err := service.StartReplica(kvtest.NewReplicaBackend(), o); !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("%s: StartReplica() = %v, want ErrBadOption", name, err)
		}
	}
	if _, err := service.StartReplica(kvtest.NewReplicaBackend(), service.Options{Conn: conn, Version: "one"}); err == nil {
		t.Error("an invalid version was accepted")
	}
}

func TestReplicaReads(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	b := kvtest.NewReplicaBackend()
	b.Reach(5)
	kvtest.StartReplica(t, k.Broker, b)
	min := func(values ...string) nats.Header { return nats.Header{protocol.HeaderMinRev: values} }
	for _, c := range []struct {
		subject string
		header  nats.Header
		want    kvtest.Answer
		says    string
	}{
		{"kv.stale.get.k", nil, kvtest.Answer{Value: "v", Revision: 1}, ""},
		{"kv.stale.get.k", min("5"), kvtest.Answer{Value: "v", Revision: 1}, ""},
		{"kv.stale.get.k", nats.Header{"kv-min-rev": {"0"}}, kvtest.Answer{Value: "v", Revision: 1}, ""},
		{"kv.stale.get.missing", nil, kvtest.Answer{Code: protocol.CodeNotFound}, ""},
		{"kv.stale.get", nil, kvtest.Answer{Code: protocol.CodeBadRequest}, "kv.stale.get.<key>"},
		{"kv.stale.get.a%zz", nil, kvtest.Answer{Code: protocol.CodeBadRequest}, "key"},
		{"kv.stale.get." + strings.Repeat("k", fanout.MaxKeyBytes+1), nil, kvtest.Answer{Code: protocol.CodeTooLarge}, ""},
		{"kv.stale.get.k", min("x"), kvtest.Answer{Code: protocol.CodeBadRequest}, protocol.HeaderMinRev},
		{"kv.stale.get.k", min("1", "2"), kvtest.Answer{Code: protocol.CodeBadRequest}, protocol.HeaderMinRev},
		{"kv.stale.get.k", nats.Header{protocol.HeaderIfRev: {"1"}}, kvtest.Answer{Code: protocol.CodeBadRequest}, protocol.HeaderIfRev},
	} {
		got := k.Request(c.subject, "", c.header)
		if text := got.Text; !strings.Contains(text, c.says) {
			t.Errorf("%.40s %v: the error is %q, want one that mentions %s", c.subject, c.header, text, c.says)
		}
		got.Text = ""
		if got != c.want {
			t.Errorf("%.40s %v: got %+v, want %+v", c.subject, c.header, got, c.want)
		}
	}
}

// patientBackend keeps reads waiting beyond [service.AwaitTime] until release is called, so that a
// busy host cannot make them expire while a test sets them up.
type patientBackend struct {
	*kvtest.ReplicaBackend
	released context.Context
	release  context.CancelFunc
}

func newPatientBackend(t *testing.T) patientBackend {
	released, release := context.WithCancel(t.Context())
	return patientBackend{kvtest.NewReplicaBackend(), released, release}
}

func (b patientBackend) Await(ctx context.Context, revision uint64) error {
	err := b.ReplicaBackend.Await(ctx, revision)
	if errors.Is(err, context.DeadlineExceeded) {
		if <-b.released.Done(); b.Applied() >= revision {
			return nil
		}
	}
	return err
}

// getAt sends request i of an inbox, which reads the key k once the replica has reached revision.
func getAt(t *testing.T, client *nats.Conn, in *kvtest.Inbox, i int, revision string) {
	t.Helper()
	m := &nats.Msg{Subject: "kv.stale.get.k", Reply: fmt.Sprintf("%s.%d", in.Prefix, i), Header: nats.Header{protocol.HeaderMinRev: {revision}}}
	if err := client.PublishMsg(m); err != nil {
		t.Fatal(err)
	}
}

// TestReplicaAwaits checks that a read of a later revision is served when the state has
// reached it, or rejected after some time. Other reads must not wait for it.
func TestReplicaAwaits(t *testing.T) {
	t.Parallel()
	k, b := kvtest.Start(t, kvtest.NewBackend()), newPatientBackend(t)
	kvtest.StartReplica(t, k.Broker, b)
	in := k.Inbox(2)
	getAt(t, k.Client, in, 0, "7")
	natstest.Receive(t, k.Ctx, "the read waits", b.Waiting)
	if got := k.Request("kv.stale.get.k", "", nil); got.Value != "v" {
		t.Fatalf("a read while another one waits = %+v, want the value v", got)
	}
	b.Reach(7)
	b.release()
	if i, got := k.Next(in); i != 0 || got != (kvtest.Answer{Value: "v", Revision: 1}) {
		t.Fatalf("read %d got %+v, want read 0 to get v at revision 1", i, got)
	}

	getAt(t, k.Client, in, 1, "8")
	if _, got := k.Next(in); got.Code != protocol.CodeUnavailable || !strings.Contains(got.Text, "revision 8") {
		t.Fatalf("a read of an unreached revision = %+v, want a 503 that mentions revision 8", got)
	}
}

// TestReplicaLimitsWaitingReads also checks that Stop rejects the reads that are waiting.
func TestReplicaLimitsWaitingReads(t *testing.T) {
	t.Parallel()
	k, b := kvtest.Start(t, kvtest.NewBackend()), newPatientBackend(t)
	r := kvtest.StartReplica(t, k.Broker, b)
	in := k.Inbox(2 * service.MaxAwaiting)
	for i := range service.MaxAwaiting + 1 {
		getAt(t, k.Client, in, i, "9")
	}
	if i, got := k.Next(in); got.Code != protocol.CodeBusy || i != service.MaxAwaiting {
		t.Fatalf("read %d, with %d others waiting, got %+v; want 429 for the last read only", i, service.MaxAwaiting, got)
	}
	for range service.MaxAwaiting {
		natstest.Receive(t, k.Ctx, "all reads wait", b.Waiting)
	}
	b.release()
	stopped := make(chan struct{})
	go func() { defer close(stopped); r.Stop() }()
	for range service.MaxAwaiting {
		if i, got := k.Next(in); got.Code != protocol.CodeUnavailable {
			t.Fatalf("read %d got %+v from a stopping replica, want 503", i, got)
		}
	}
	natstest.Receive(t, k.Ctx, "Stop returns", stopped)
	if _, err := k.Client.RequestWithContext(k.Ctx, "kv.stale.get.k", nil); !errors.Is(err, nats.ErrNoResponders) {
		t.Errorf("after Stop: %v; want no responders", err)
	}
}

// TestReplicaStopInterruptsWaitingReads: Stop does not wait for reads to expire, which also results
// in a 503.
func TestReplicaStopInterruptsWaitingReads(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	in := k.Inbox(1)
	wait.InTime(t, "the read", service.AwaitTime, func() (time.Duration, error) {
		b := kvtest.NewReplicaBackend()
		r := kvtest.StartReplica(t, k.Broker, b)
		sent := time.Now()
		getAt(t, k.Client, in, 0, "9")
		natstest.Receive(t, k.Ctx, "the read waits", b.Waiting)
		r.Stop()
		if _, got := k.Next(in); got.Code != protocol.CodeUnavailable || !strings.Contains(got.Text, "no longer serves") {
			return time.Since(sent), fmt.Errorf("the read got %+v, want a 503 that mentions the shutdown", got)
		}
		return time.Since(sent), nil
	})
}

// TestReplicasShareRequests checks that exactly one of several replicas serves a request, and
// that the last one left serves all.
func TestReplicasShareRequests(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	one := kvtest.StartReplica(t, k.Broker, kvtest.NewReplicaBackend())
	kvtest.StartReplica(t, k.Broker, kvtest.NewReplicaBackend())
	in := k.Inbox(300)
	for i := range 100 {
		k.Send(in, i, "kv.stale.get.k", "")
	}
	for range 100 {
		k.Next(in)
	}
	one.Stop()
	for i := range 100 {
		k.Send(in, i, "kv.stale.get.k", "")
	}
	for range 100 {
		k.Next(in)
	}
	natstest.Flush(t, k.Ctx, k.Client)
	if n := len(in.Messages); n != 0 {
		t.Errorf("received %d extra replies", n)
	}
}

// TestReplicaAwaitsForMany: requests that wait for a revision take no slots of open lists, so many
// clients can ask simultaneously what they have missed.
func TestReplicaAwaitsForMany(t *testing.T) {
	t.Parallel()
	const requests = service.MaxAwaiting
	k, b := kvtest.Start(t, kvtest.NewBackend()), newPatientBackend(t)
	b.Backend.Newest = 9
	kvtest.StartReplica(t, k.Broker, b)
	in := k.Inbox(requests)
	for i := range requests {
		m := &nats.Msg{Subject: "kv.stale.since", Data: []byte("none"), Reply: fmt.Sprintf("%s.%d", in.Prefix, i), Header: nats.Header{
			protocol.HeaderSince: {"1"}, protocol.HeaderMinRev: {"9"},
		}}
		if err := k.Client.PublishMsg(m); err != nil {
			t.Fatal(err)
		}
	}
	for range requests {
		natstest.Receive(t, k.Ctx, "all requests wait", b.Waiting)
	}
	reached := time.Now()
	b.Reach(9)
	b.release()
	for range requests {
		i, got := k.Next(in)
		timedOut := got.Code == protocol.CodeBusy && time.Since(reached) >= time.Second // a list waits that long for a slot
		if got != (kvtest.Answer{Revision: 9}) && !timedOut {
			t.Fatalf("request %d got %+v, want revision 9", i, got)
		}
	}
}

// TestReplicaQueuesLists checks that lists whose clients offer to wait are queued beyond
// MaxAwaiting instead of rejected.
func TestReplicaQueuesLists(t *testing.T) {
	t.Parallel()
	const requests = service.MaxAwaiting + 100
	k := kvtest.Start(t, kvtest.NewBackend())
	b := kvtest.NewReplicaBackend()
	b.Backend.Fill(2*protocol.MaxOpenChunks, protocol.ChunkBytes)
	kvtest.StartReplica(t, k.Broker, b)
	// Unacknowledged lists occupy all slots.
	open := make(chan *nats.Msg, 2*service.MaxListings*protocol.MaxOpenChunks)
	if _, err := k.Client.ChanSubscribe("open.*", open); err != nil {
		t.Fatal(err)
	}
	list := func(reply, pattern, wait string) {
		t.Helper()
		m := &nats.Msg{Subject: "kv.stale.list", Data: []byte(pattern), Reply: reply, Header: nats.Header{protocol.HeaderWait: {wait}}}
		if err := k.Client.PublishMsg(m); err != nil {
			t.Fatal(err)
		}
	}
	for i := range service.MaxListings {
		list(fmt.Sprint("open.", i), ">", "1h")
	}
	acks := make(map[string]string)
	for len(acks) < service.MaxListings {
		m := natstest.Receive(t, k.Ctx, "each list is open", open)
		acks[m.Subject] = m.Reply
	}

	in := k.Inbox(requests + 1)
	for i := range requests {
		list(fmt.Sprintf("%s.%d", in.Prefix, i), "none", "1h")
	}
	list(fmt.Sprintf("%s.%d", in.Prefix, requests), "none", "soon") // rejected only after the others were queued
	for served := 0; served <= requests; served++ {
		switch i, got := k.Next(in); {
		case i < requests && got.Code != 0, i == requests && got.Code != protocol.CodeBadRequest:
			t.Fatalf("request %d got %+v, want success, or 400 for the last request", i, got)
		case i == requests:
			if err := k.Client.Publish(acks["open.0"], []byte(protocol.AckEnough)); err != nil {
				t.Fatal(err)
			}
		}
	}
}
