package nats

import (
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestUnansweredResyncIsReported checks that a watch becomes stale if beacons arrive but the
// leader does not answer, long before the request times out, and stays so until an answer comes.
// A raw watch does not state a revision when it is fresh again, because it does not return what
// it has missed.
func TestUnansweredResyncIsReported(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, c := range map[string]struct {
		options WatchOptions
		fresh   uint64
	}{
		"healing": {WatchOptions{}, 7},
		"raw":     {WatchOptions{Raw: true}, 0},
	} {
		cases.Run(t, name, func(t *testing.T) {
			unansweredResync(t, c.options, c.fresh)
		})
	}
}

func unansweredResync(t *testing.T, o WatchOptions, fresh uint64) {
	t.Helper()
	l := startHeardLeader(t, 0)
	conn := natstest.Dial(t, l.Broker.ClientURL())
	var speaks atomic.Bool
	if _, err := conn.Subscribe("silent.*", func(m *nats.Msg) {
		if speaks.Load() {
			m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}, protocol.HeaderChunk: {"1"}, protocol.HeaderLast: {"true"}}})
		}
	}); err != nil {
		t.Fatal(err)
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	var err error
	if l.c, err = NewClient(ClientOptions{
		Conn: natstest.Dial(t, l.Broker.ClientURL(), ClientConn()...), Subjects: Subjects{KV: "silent"}, Timeout: maxRetry,
	}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.c.Close)
	l.beacon()
	if l.w, err = l.c.Watch(l.ctx, ">", o); err != nil {
		t.Fatal(err)
	}
	if u := l.next(); u.Kind != Stale || !strings.Contains(u.Cause, `no reply to requests under "silent"`) {
		t.Fatalf("without an answer the update is %+v", u)
	}
	speaks.Store(true)
	for _, want := range []Update{{Kind: Synced, Revision: 7}, {Kind: Fresh, Revision: fresh}} {
		if u := l.next(); u != want {
			t.Errorf("after the answer the update is %+v; want %+v", u, want)
		}
	}
}

// TestRawWatchBeginsAfterALoss: a raw watch has had no answer yet when it hears of a loss. It begins after the loss, so it
// does not report it.
func TestRawWatchBeginsAfterALoss(t *testing.T) {
	t.Parallel()
	l := startHeardLeader(t, 0)
	conn := natstest.Dial(t, l.Broker.ClientURL())
	requests := make(chan *nats.Msg, 16)
	if _, err := conn.ChanSubscribe("slow.*", requests); err != nil {
		t.Fatal(err)
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	var err error
	if l.c, err = NewClient(ClientOptions{Conn: natstest.Dial(t, l.Broker.ClientURL(), ClientConn()...), Subjects: Subjects{KV: "slow"}}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.c.Close)
	if l.w, err = l.c.Watch(l.ctx, ">", WatchOptions{Raw: true}); err != nil {
		t.Fatal(err)
	}
	answer := func(m *nats.Msg, revision string) {
		t.Helper()
		if err := m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {revision}, protocol.HeaderChunk: {"1"}, protocol.HeaderLast: {"true"}}}); err != nil {
			t.Fatal(err)
		}
	}
	beforeLoss := natstest.Receive(t, l.ctx, "a request before the loss", requests)
	beacon, err := json.Marshal(protocol.Beacon{Cluster: "c", Term: 1, Node: "n", Seq: 1, Published: 8, Resets: 1, Reset: &Range{From: 7, To: 8}})
	if err != nil {
		t.Fatal(err)
	}
	if err := conn.Publish(l.c.o.Subjects.Beacon(), beacon); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the watch hears of the loss", func() bool {
		l.w.mu.Lock()
		defer l.w.mu.Unlock()
		return l.w.wanted > 1
	})
	answer(beforeLoss, "6")
	answer(natstest.Receive(t, l.ctx, "a request after the loss", requests), "8")
	if u, err := l.w.Next(l.ctx); err != nil || u != (Update{Kind: Synced, Revision: 8}) {
		t.Errorf("the first update is %+v, %v; want Synced at 8", u, err)
	}
}
