package nats

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/service"
)

// TestListsTakeTurns checks that only a limited number of watches receive a list at a time, and that the
// consumers of the others are told if that takes long. A watch that waits for its consumer lets others list.
func TestListsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWatch(t, 2)
		r := w.client.resyncs
		lists := r.lists
		lists <- struct{}{}
		var cancel context.CancelFunc
		w.running, cancel = context.WithCancel(t.Context())
		r.ended = false
		w.mu.Lock()
		w.scheduleResync()
		w.mu.Unlock()
		time.Sleep(2 * maxSilence) // of the test's own clock
		w.check()
		if u, ok, err := w.take(); !ok || u.Kind != Stale {
			t.Fatalf("while others list: %+v, %v", u, err)
		}
		cancel()
		r.wg.Wait() // a watch that has ended does not list

		k, _ := w.due()
		for i := range uint64(2) {
			w.push(Update{Kind: Changed, Event: &fanout.Event{Op: fanout.Put, Key: string('a' + rune(i)), Revision: i + 1}})
		}
		went := make(chan error, 1)
		go func() { went <- (&part{w: w, task: k, lists: lists}).waitForRoom(t.Context()) }()
		synctest.Wait()
		if len(lists) != 0 {
			t.Error("the watch keeps others from listing while it waits for its consumer")
		}
		if got := w.taken(); !slices.Equal(got, []string{"a", "b"}) {
			t.Errorf("the consumer received %q", got)
		}
		if err := <-went; err != nil || len(lists) != 1 {
			t.Errorf("then %d watches list, want 1; error is %v", len(lists), err)
		}
	})
}

// TestUnansweredWatchesDelayNoOthers checks that many watches whose requests get no answer do
// not hold up another watch of the same client.
func TestUnansweredWatchesDelayNoOthers(t *testing.T) {
	t.Parallel()
	const root = "served" // subject root of the service; only some requests are forwarded to it
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	service, err := service.Start(kvtest.NewBackend(), service.Options{Conn: natstest.Dial(t, broker.ClientURL()), Version: "1.2.3", Subjects: Subjects{KV: root}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(service.Stop)
	bridge := natstest.Dial(t, broker.ClientURL())
	for _, op := range []string{".list.good", ".since.good"} {
		if _, err := bridge.Subscribe("kv"+op, func(m *nats.Msg) {
			if err := bridge.PublishRequest(root+op, m.Reply, m.Data); err != nil {
				t.Error(err)
			}
		}); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, ctx, bridge)

	c, err := NewClient(ClientOptions{Conn: natstest.Dial(t, broker.ClientURL(), ClientConn()...), Timeout: time.Second})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	watch := func(pattern string) *Watch {
		w, err := c.Watch(ctx, pattern, WatchOptions{})
		if err != nil {
			t.Fatal(err)
		}
		return w
	}
	for range 2 * maxLists {
		watch("bad.*")
	}
	wait.Eventually(t, "the watches without an answer take all turns", func() bool { return len(c.resyncs.lists) == maxLists })
	good := watch("good.*")
	for u, err := good.Next(ctx); u.Kind != Synced; u, err = good.Next(ctx) {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// TestRawWatchAsksTheLeader: another node could answer before the broker of the leader knows the subscription. Then the
// watch would miss events above the revision of the answer.
func TestRawWatchAsksTheLeader(t *testing.T) {
	t.Parallel()
	l := startHeardLeader(t, 0)
	anyNode, err := l.Client.SubscribeSync("kv.stale.>")
	if err == nil {
		err = l.Client.Flush()
	}
	if err != nil {
		t.Fatal(err)
	}
	l.beacon()
	w, err := l.c.Watch(l.ctx, ">", WatchOptions{Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the watch has its answer", func() bool { return w.Stats().CatchUps > 0 })
	if err := l.Client.Flush(); err != nil {
		t.Fatal(err)
	}
	if m, err := anyNode.NextMsg(0); err == nil {
		t.Errorf("any node was asked on %s", m.Subject)
	}
}
