package watch_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// churn makes random changes to a number of keys.
func churn(t *testing.T, n *node.Node, changes, keys int) {
	t.Helper()
	ctx := wait.Bounded(t)
	for i := range changes {
		key := fmt.Sprintf("k.%d", rand.N(keys))
		switch rand.N(4) {
		case 0:
			if _, err := n.Delete(ctx, key); err != nil && !errors.Is(err, fsm.ErrNotFound) {
				t.Fatalf("delete: %v", err)
			}
		case 1:
			other := fmt.Sprintf("k.%d", (rand.N(keys)+keys)%(2*keys))
			if other == key {
				continue
			}
			if _, err := n.Batch(ctx, []node.Op{node.OpPut(key, fmt.Append(nil, i)), node.OpPut(other, fmt.Append(nil, i))}); err != nil {
				t.Fatalf("batch: %v", err)
			}
		default:
			clustertest.Put(t, n, key, fmt.Sprint(i))
		}
	}
}

func noVerify(o *nats.ClientOptions) { o.Verify = time.Hour }

// hasEvents reports whether messages on a subject are events, or bundles of them.
func hasEvents(subject string) bool {
	return strings.HasPrefix(subject, "watch.") || strings.HasPrefix(subject, "_watch_bundles")
}

// TestClientWatchLossy: the network loses one event in ten. The watch finds a lost event with the
// next one, and the last by verification.
func TestClientWatchLossy(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	var lost atomic.Int64
	p := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		if !hasEvents(subject) || rand.N(10) > 0 {
			return false
		}
		lost.Add(1)
		return true
	})
	c := clustertest.NewClient(t, p.URL(), func(o *nats.ClientOptions) { o.Verify = 2 * time.Second })
	m := clustertest.MirrorOf(t, c, ">", nats.WatchOptions{})
	wait.Eventually(t, "the watch is synced", func() bool { return m.Told(nats.Synced) == 1 })
	churn(t, n, 3000, 100)
	m.Equals("after the losses", clustertest.KeysOf(t, n, ">"))
	s := m.Watch.Stats()
	if lost.Load() == 0 || s.Losses == 0 || s.Healed == 0 {
		t.Errorf("%d events were dropped, and the watch's stats are %+v; want losses detected and healed", lost.Load(), s)
	}
}

// TestClientWatchFindsLostLastChange: the last change to a key is lost. Only a verification can
// detect that, and the next one does.
func TestClientWatchFindsLostLastChange(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	var lose atomic.Bool
	p := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		return lose.Load() && hasEvents(subject)
	})
	const interval = time.Second
	c := clustertest.NewClient(t, p.URL(), func(o *nats.ClientOptions) { o.Verify = interval })
	m := clustertest.MirrorOf(t, c, ">", nats.WatchOptions{})
	clustertest.Put(t, n, "a", "1")
	clustertest.Put(t, n, "b", "1")
	m.Equals("at the beginning", clustertest.KeysOf(t, n, ">"))
	wait.Eventually(t, "the watch is synced", func() bool { return m.Told(nats.Synced) == 1 })
	lose.Store(true)
	if _, err := n.Delete(wait.Bounded(t), "b"); err != nil {
		t.Fatal(err)
	}
	wait.Faster(t, "the repair", 3*interval+protocol.BeaconPeriod, func() time.Duration {
		value := fmt.Sprint(n.Revision())
		clustertest.Put(t, n, "a", value)
		begun := time.Now()
		m.Equals("after the losses", map[string]string{"a": value})
		return time.Since(begun)
	})
}

// TestClientWatchGap: an event links to a change that the watch has not received. The watch then
// replays what it has missed, so it skips no value.
func TestClientWatchGap(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	var lose atomic.Bool
	var lost atomic.Int64
	p := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		if !hasEvents(subject) || !lose.Load() {
			return false
		}
		lost.Add(1)
		return true
	})
	m := clustertest.MirrorOf(t, clustertest.NewClient(t, p.URL(), noVerify), ">", nats.WatchOptions{MaxPending: 100}) // too few for bundles, so each change is a message
	clustertest.Put(t, n, "a", "1")
	m.Equals("at the start", clustertest.KeysOf(t, n, ">"))
	lose.Store(true)
	overwritten := clustertest.Put(t, n, "a", "2")
	clustertest.Put(t, n, "b", "1")
	wait.Eventually(t, "both events are dropped", func() bool { return lost.Load() == 2 })
	lose.Store(false)
	clustertest.Put(t, n, "a", "3")
	m.Equals("after the gap", clustertest.KeysOf(t, n, ">"))
	if stats := m.Watch.Stats(); stats.Losses != 1 || !m.Reached(overwritten) {
		t.Errorf("after one gap, the stats are %+v, and the overwritten value has arrived: %v; want 1 loss and true", stats, m.Reached(overwritten))
	}
}

// TestClientWatchRaw: the network loses one event in ten. A raw watch reports each loss at the next
// event, and exactly the keys for which it missed an event, provided that the key changes again.
func TestClientWatchRaw(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	p := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		return strings.HasPrefix(subject, "watch.k.") && rand.N(10) == 0
	})
	w, err := clustertest.NewClient(t, p.URL()).Watch(t.Context(), ">", nats.WatchOptions{Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	next := func() nats.Update {
		u, err := w.Next(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		return u
	}
	if u := next(); u.Kind != nats.Synced {
		t.Fatalf("the first update is %+v, want Synced", u)
	}
	truth := clustertest.Watch(t, n, ">", fanout.WithBuffer(fanout.MaxBuffer))
	churn(t, n, 3000, 50)
	for i := range 100 {
		clustertest.Put(t, n, fmt.Sprintf("k.%d", i), "over") // another change of each key, which shows earlier losses
	}
	last := clustertest.Put(t, n, "last", "x")

	type change struct {
		key      string
		revision uint64
	}
	got, told := make(map[change]bool), make(map[string][]nats.Range)
	for u := next(); u.Kind != nats.Changed || u.Event.Revision != last; u = next() {
		switch u.Kind {
		case nats.Changed:
			got[change{u.Event.Key, u.Event.Revision}] = true
		case nats.Lost:
			told[u.Key] = append(told[u.Key], u.Range)
		}
	}
	newest := make(map[string]uint64)
	for c := range got {
		newest[c.key] = max(newest[c.key], c.revision)
	}
	missing := make(map[string][]uint64)
	var lost []uint64
	for e, err := truth.Next(wait.Bounded(t)); e.Revision != last; e, err = truth.Next(wait.Bounded(t)) {
		if err != nil {
			t.Fatal(err)
		}
		if got[change{e.Key, e.Revision}] {
			continue
		}
		if lost = append(lost, e.Revision); e.Revision < newest[e.Key] {
			missing[e.Key] = append(missing[e.Key], e.Revision)
		}
	}
	if len(missing) == 0 {
		t.Error("no event was lost, so the test checks nothing")
	}
	within := func(r nats.Range, revisions []uint64) bool {
		for _, revision := range revisions {
			if r.From <= revision && revision <= r.To {
				return true
			}
		}
		return false
	}
	for key, revisions := range missing {
		for _, revision := range revisions {
			found := false
			for _, r := range told[key] {
				found = found || r.From <= revision && revision <= r.To
			}
			if !found {
				t.Errorf("the loss of revision %d of %s was not reported; reported ranges: %v", revision, key, told[key])
			}
		}
	}
	for _, revision := range lost {
		if !slices.ContainsFunc(told[""], func(r nats.Range) bool { return within(r, []uint64{revision}) }) {
			t.Errorf("the next event did not reveal the loss of revision %d", revision)
		}
	}
	missing[""] = lost
	for key, ranges := range told {
		for _, r := range ranges {
			if !within(r, missing[key]) {
				t.Errorf("a loss of %q in %v was reported, but the missing revisions are %v", key, r, missing[key])
			}
		}
	}
}

// TestWriteOnReplacedConnection: a write was sent on a connection that the client has since
// replaced. If its context ends, the error says that the write may have taken effect.
func TestWriteOnReplacedConnection(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), faultnet.Recording)
	conn := clustertest.LinkConn(t, k)
	c := clustertest.ClientOn(t, conn)
	if _, err := c.Revision(wait.Bounded(t)); err != nil { // the client checks its inbox before its first request
		t.Fatal(err)
	}
	k.Hold(false, true)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() { _, err := c.Put(ctx, "a", nil); done <- err }()
	wait.Eventually(t, "the write is sent", func() bool { return k.Saw("kv.put.a") })
	k.Refuse()
	if err := conn.ForceReconnect(); err != nil {
		t.Fatal(err)
	}
	time.AfterFunc(time.Second, cancel) // after further attempts, which cannot be sent
	clustertest.WantCode(t, "the write", wait.Within(t, "Put", func() error { return <-done }), nats.CodeUnknown)
}

// TestClientWatchStartsDuringDisconnect: the connection breaks while a watch starts. The watch
// starts on the next connection.
func TestClientWatchStartsDuringDisconnect(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, n, "a", "1")
	for _, step := range []struct {
		name     string
		hasInbox bool
		sent     string
	}{
		{"while it finds the inbox", false, ".*  1\r\nPING\r\n"},
		{"while it subscribes", true, "SUB _watch_bundles.*  3\r\nPING\r\n"},
	} {
		t.Run(step.name, func(t *testing.T) {
			ctx := wait.Bounded(t)
			k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), faultnet.Recording)
			c := clustertest.ClientOn(t, clustertest.LinkConn(t, k))
			if step.hasInbox {
				if _, err := c.Get(ctx, "a"); err != nil {
					t.Fatal(err)
				}
			}
			k.Hold(false, true)
			var w *nats.Watch
			done := make(chan error, 1)
			go func() {
				var err error
				w, err = c.Watch(ctx, ">", nats.WatchOptions{})
				done <- err
			}()
			wait.Eventually(t, "the client flushes its subscription", func() bool { return k.Saw(step.sent) })
			k.Hold(false, false)
			k.Cut()
			if err := wait.Within(t, "Watch", func() error { return <-done }); err != nil {
				t.Fatal(err)
			}
			for {
				u, err := w.Next(ctx)
				if err != nil {
					t.Fatal(err)
				}
				if u.Kind == nats.Synced {
					return
				}
			}
		})
	}
}
