package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/catchup"
)

// slotHolder is a watch that passes its list slot to the test, and keeps it until release is closed.
type slotHolder struct {
	schedule catchup.Schedule
	slots    chan<- catchup.Slot
	release  <-chan struct{}
}

func (h *slotHolder) Pattern() string             { return ">" }
func (h *slotHolder) Schedule() *catchup.Schedule { return &h.schedule }
func (h *slotHolder) End(error)                   {}

func (h *slotHolder) Begin(slot catchup.Slot) (catchup.Member, bool) {
	h.slots <- slot
	<-h.release
	return nil, false
}

// extraResync is one resync of a watch, outside its own turn.
type extraResync struct {
	resyncWatch
	turn   catchup.Schedule
	result chan<- error
}

func (e *extraResync) Schedule() *catchup.Schedule { return &e.turn }
func (e *extraResync) End(err error)               { e.result <- err }

// queueShared queues a shared resync of watches, and returns a function that waits for its result.
func queueShared(ctx context.Context, r *catchup.Resyncer, watches ...*Watch) (result func() error) {
	results := make(chan error, len(watches))
	for _, w := range watches {
		r.Add(ctx, &extraResync{resyncWatch: resyncWatch{w}, result: results}, false)
	}
	return func() (err error) {
		for range watches {
			select {
			case failure := <-results:
				err = cmp.Or(err, failure)
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		return err
	}
}

// needsChanges returns a mirror's watch whose next resync requests the changes since revision 0.
func needsChanges(t *testing.T, pattern string) *Watch {
	w := mirrorKind.start(t, pattern)
	w.resync = catchup.Schedule{}
	w.resync.Request(catchup.RevisionAwaited)
	return w
}

// TestListsTakeTurns checks that only a limited number of watches receive a list at a time, and
// that the consumers of the others are notified if that takes long. A watch that waits for its
// consumer lets others list.
func TestListsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWatch(t, 2)
		w.client.useConn(new(natsgo.Conn))
		r := catchup.New(resyncClient{w.client}, time.Second, w.client.o.Logger)
		w.client.resyncer = r
		slots := make(chan catchup.Slot, catchup.MaxLists)
		list := func(release <-chan struct{}) (began bool) {
			before := len(slots)
			r.Add(t.Context(), &slotHolder{slots: slots, release: release}, true)
			synctest.Wait()
			return len(slots) > before
		}
		for range catchup.MaxLists {
			list(t.Context().Done())
		}
		var cancel context.CancelFunc
		w.running, cancel = context.WithCancel(t.Context())
		w.mu.Lock()
		w.scheduleResync(catchup.RevisionAwaited)
		w.mu.Unlock()
		time.Sleep(2 * maxSilence) // of the test's own clock
		w.check()
		if u, ok, err := w.take(); !ok || u.Kind != Stale {
			t.Fatalf("take() = %+v, %v while other watches list, want Stale", u, err)
		}
		cancel()
		synctest.Wait()

		k, _ := w.beginResync(true)
		for i := range uint64(2) {
			w.push(Update{Kind: Changed, Event: &fanout.Event{Op: fanout.Put, Key: string('a' + rune(i)), Revision: i + 1}})
		}
		went := make(chan error, 1)
		go func() { went <- (&member{w: w, task: k, slot: <-slots}).waitForRoom(t.Context()) }()
		synctest.Wait()
		release := make(chan struct{})
		if !list(release) {
			t.Error("no other watch can list during waitForRoom()")
		}
		<-slots
		close(release)
		if got := w.taken(); !slices.Equal(got, []string{"a", "b"}) {
			t.Errorf("taken() = %q, want a and b", got)
		}
		if err := <-went; err != nil {
			t.Errorf("waitForRoom() = %v, want nil", err)
		}
		if list(t.Context().Done()) {
			t.Error("another watch can list after waitForRoom(), want all slots taken")
		}
	})
}

// TestResyncsArePaced: a watch pauses between its resyncs, except after the first, and watches do
// not wait for each other.
func TestResyncsArePaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTestWatch(t, 1).client
		c.useConn(new(natsgo.Conn))
		c.resyncer = catchup.New(resyncClient{c}, time.Second, c.o.Logger)
		go c.resyncer.Run(t.Context())
		pauses := func(w *Watch) bool {
			w.mu.Lock()
			w.queueResync() // nothing is due, so it needs no connection
			w.mu.Unlock()
			synctest.Wait()
			w.mu.Lock()
			defer w.mu.Unlock()
			return w.resync.Queued()
		}
		for i := range 1000 {
			w := newWatch(t.Context(), c, "k", WatchOptions{}, plainKind.spec)
			w.resync = catchup.Schedule{}
			if first, second := pauses(w), pauses(w); first || !second {
				t.Fatalf("watch %d pauses after its first resync: %v, after its second: %v; want false, true", i, first, second)
			}
		}
	})
}

// TestUnansweredWatchesDelayNoOthers checks that many watches whose requests get no reply do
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
		if _, err := bridge.Subscribe("kv"+op, func(m *natsgo.Msg) {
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
	var bad []*Watch
	for range 2 * catchup.MaxLists {
		bad = append(bad, watch("bad.*"))
	}
	wait.Eventually(t, "the watches without an answer take all turns", func() bool {
		begun := 0
		for _, w := range bad {
			w.mu.Lock()
			if w.resync.Reason() == catchup.NoReason {
				begun++
			}
			w.mu.Unlock()
		}
		return begun >= catchup.MaxLists
	})
	good := watch("good.*")
	for u, err := good.Next(ctx); u.Kind != Synced; u, err = good.Next(ctx) {
		if err != nil {
			t.Fatal(err)
		}
	}
}

// TestRawWatchAsksTheLeader guards against a follower replying before the leader's NATS server has
// the subscription. The watch would then miss events above the reply's revision.
func TestRawWatchAsksTheLeader(t *testing.T) {
	t.Parallel()
	l := startFakeLeader(t, 0)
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
		t.Errorf("the watch sent a request to %s, want requests only to the leader", m.Subject)
	}
}

// TestWatchesShareRequests: thousands of watches of a client begin and verify with a few requests.
// That also works for a user with permissions for two prefixes.
//
// It is not parallel, because each watch starts with a round trip. Beside busy tests, and with the
// race detector, 2,000 of those take most of the test's minute.
func TestWatchesShareRequests(t *testing.T) {
	var cases longtest.Subtests
	defer cases.Wait()
	const watches = 2000
	allowed := func(publish ...string) *server.Permissions {
		return &server.Permissions{Publish: &server.SubjectPermission{Allow: append(publish, "kv.ack.>")}}
	}
	for name, c := range map[string]struct {
		permissions *server.Permissions
		tries       int // requests for each answer, because some are rejected
	}{
		"everything":   {nil, 1},
		"two prefixes": {allowed("kv.list.a.>", "kv.since.a", "kv.since.a.>", "kv.list.b.>", "kv.since.b", "kv.since.b.>", "kv.list.a", "kv.list.b"), 2},
	} {
		cases.Run(t, name, func(t *testing.T) {
			backend := kvtest.NewBackend()
			backend.Proof = make(chan error) // the first requests stay in flight until all watches have started
			k := kvtest.Start(t, backend, func(o *server.Options) {
				o.Users = []*server.User{{Username: "all", Password: "x"}, {Username: "some", Password: "x", Permissions: c.permissions}}
				o.NoAuthUser = "all"
			})
			client := clientOn(t, natstest.Dial(t, strings.Replace(k.Broker.ClientURL(), "//", "//some:x@", 1), ClientConn()...))
			var all []*Watch
			began := time.Now()
			for i := range watches {
				pattern := fmt.Sprintf("%c.k%d", 'a'+i%2, i)
				k.Backend.Write(Operation{Key: pattern, Value: []byte("v")}, "")
				w, err := client.Watch(k.Ctx, pattern, WatchOptions{})
				if err != nil {
					t.Fatal(err)
				}
				all = append(all, w)
			}
			close(backend.Proof)
			for i, w := range all {
				for synced := false; !synced; {
					u, err := w.Next(k.Ctx)
					if err != nil || u.Kind == Changed && u.Event.Key != w.pattern {
						t.Fatalf("watch %d: Next() = %+v, %v; want no error, and no key but %s", i, u, err, w.pattern)
					}
					synced = u.Kind == Synced
				}
				if w.Stats().Keys != 1 {
					t.Fatalf("watch %d: Stats().Keys = %d, want 1", i, w.Stats().Keys)
				}
			}
			requests := 0
			for _, e := range natstest.ServiceStats(t, k.Ctx, k.Client, "watchcast").Endpoints {
				requests += e.NumRequests
			}
			// On a slow machine some requests are sent again before they are answered.
			if most := c.tries * int(100+100*time.Since(began).Seconds()); requests > most {
				t.Errorf("%d watches made %d requests, want %d at most", watches, requests, most)
			}
			if err := queueShared(k.Ctx, client.resyncer, all...)(); err != nil && !errors.Is(err, ErrUnavailable) {
				t.Error(err)
			}
		})
	}
}

// TestDeniedSharedRequestSparesTheLeader: a user who may read each pattern from any node keeps doing
// so after a request for both was denied.
func TestDeniedSharedRequestSparesTheLeader(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend(), func(o *server.Options) {
		scoped := &server.SubjectPermission{Allow: []string{"kv.since.*", "kv.stale.since.*", "kv.ack.>"}}
		o.Users = []*server.User{{Username: "all", Password: "x"}, {Username: "some", Password: "x", Permissions: &server.Permissions{Publish: scoped}}}
		o.NoAuthUser = "all"
	})
	c := clientOn(t, natstest.Dial(t, strings.Replace(k.Broker.ClientURL(), "//", "//some:x@", 1), ClientConn()...))
	result := queueShared(k.Ctx, c.resyncer, needsChanges(t, "a.>"), needsChanges(t, "b.>"))
	go c.resyncer.Run(t.Context())
	if err := result(); err != nil {
		t.Fatal(err)
	}
	if c.leaderOnly.Load() != 0 {
		t.Error("the client sends all further reads to the leader")
	}
}

// TestChurnMakesOnlyItsOwnWatchesList: if a shared catch-up fails for one first token, the watches
// of others still catch up.
func TestChurnMakesOnlyItsOwnWatchesList(t *testing.T) {
	t.Parallel()
	backend := kvtest.NewBackend()
	backend.Oldest, backend.Churned = math.MaxUint64, "rows."
	k := kvtest.Start(t, backend)
	r := clientOn(t, k.Client).resyncer
	app, rows := needsChanges(t, "app.>"), needsChanges(t, "rows.>")
	result := queueShared(k.Ctx, r, app, rows)
	go r.Run(t.Context())
	if err := result(); err != nil {
		t.Fatal(err)
	}
	if app.resync.Pending() || app.stats.CatchUps != 1 {
		t.Errorf("app.> caught up %d times, and its next resync is of kind %v; want one catch-up and no list", app.stats.CatchUps, app.resync.Kind())
	}
	if rows.resync.Kind() != catchup.FetchList {
		t.Errorf("the next resync of rows.> is of kind %v, want a list", rows.resync.Kind())
	}
}
