package watch_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestClientWatchState: a watch starts with the current state, and continues with changes.
func TestClientWatchState(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	churn(t, n, 200, 50)
	clustertest.Put(t, n, "other", "x")
	m := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), "k.>", nats.WatchOptions{})
	m.Equals("at the beginning", clustertest.KeysOf(t, n, "k.>"))
	wait.Eventually(t, "the watch is synced", func() bool { return m.Told(nats.Synced) == 1 })
	churn(t, n, 200, 50)
	m.Equals("after the first changes", clustertest.KeysOf(t, n, "k.>"))
	if s := m.Watch.Stats(); s.Losses > 0 {
		t.Errorf("stats = %+v, want no losses", s)
	}
	m.Watch.Stop()
	if _, err := m.Watch.Next(wait.Bounded(t)); !errors.Is(err, nats.ErrStopped) {
		t.Errorf("Next after Stop = %v, want ErrStopped", err)
	}
}

// TestClientWatchDisconnect: while a client is disconnected, keys are created, changed and deleted.
// The watch reports within two beacons that it is stale, and later has every change.
func TestClientWatchDisconnect(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name string
		cut  func(*faultnet.Link)
		heal func(*faultnet.Link)
	}{
		{"the connection breaks", func(k *faultnet.Link) { k.Cut() }, func(*faultnet.Link) {}},
		{"the network stands still", func(k *faultnet.Link) { k.Hold(true, true) }, func(k *faultnet.Link) { k.Hold(false, false) }},
		{"what the broker says does not arrive", func(k *faultnet.Link) { k.Hold(false, true) }, func(k *faultnet.Link) { k.Hold(false, false) }},
		{"the network vanishes for good", func(k *faultnet.Link) { k.Hold(true, true) }, func(k *faultnet.Link) { k.Hold(false, false); k.Cut() }},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			n := clustertest.StartReady(t, clustertest.Single(t))
			churn(t, n, 100, 30)
			k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
			m := clustertest.MirrorOf(t, clustertest.NewClient(t, k.URL()), ">", nats.WatchOptions{})
			m.Equals("at the beginning", clustertest.KeysOf(t, n, ">"))
			wait.Eventually(t, "the watch is synced", func() bool { return m.Told(nats.Synced) == 1 })
			c.cut(k)
			churn(t, n, 100, 30)
			if c.name != "the connection breaks" {
				wait.Eventually(t, "the watch is stale", func() bool { return m.Told(nats.Stale) == 1 })
			}
			churn(t, n, 20, 30)
			c.heal(k)
			m.Equals("after the disconnect", clustertest.KeysOf(t, n, ">"))
			wait.Eventually(t, "the watch is fresh", func() bool { return m.Told(nats.Stale) == m.Told(nats.Fresh) })
			clustertest.Put(t, n, "last", "x")
			m.Equals("later", clustertest.KeysOf(t, n, ">"))
		})
	}
}

// TestClientWatchReconnects: after a reconnect, the watch requests what was published in the
// meantime. It does not wait for a beacon, another change or a verification.
func TestClientWatchReconnects(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	var lose atomic.Bool
	k := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		return lose.Load() && subject == "_watch.beacon"
	})
	m := clustertest.MirrorOf(t, clustertest.ClientOn(t, clustertest.LinkConn(t, k), noVerify), ">", nats.WatchOptions{})
	clustertest.Put(t, n, "a", "1")
	m.Equals("at the start", clustertest.KeysOf(t, n, ">"))
	lose.Store(true)
	k.Refuse()
	missed := clustertest.Put(t, n, "a", "2")
	wait.Eventually(t, "the change is published", func() bool { return n.Status().Publish.Confirmed >= missed })
	k.Allow()
	m.Equals("after the reconnect", clustertest.KeysOf(t, n, ">"))
}

// TestClientWatchSlow: a slow consumer loses buffered updates, but in the end gets the current
// state. The buffer stays within its limits.
func TestClientWatchSlow(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	m := clustertest.NewMirror(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{MaxPending: 50})
	churn(t, n, 1000, 100)
	wait.Eventually(t, "all events arrived, or the client library dropped some", func() bool {
		s := m.Watch.Stats()
		return s.Events >= 500 || s.Losses > 0
	})
	// A revision is queued whole, and has up to two keys here. A reply ends with its last change and Synced.
	if s := m.Watch.Stats(); s.Pending > 50+2 {
		t.Errorf("%d updates are pending, want at most 50, and 2 that complete a state", s.Pending)
	}
	m.Follow()
	m.Equals("when the consumer starts reading", clustertest.KeysOf(t, n, ">"))
	wait.Eventually(t, "the watch is fresh", func() bool { return m.Told(nats.Synced) == 1 && m.Told(nats.Stale) == m.Told(nats.Fresh) })
}

// TestClientWatchLarge: the state is larger than the watch's buffer, and the consumer is slow.
func TestClientWatchLarge(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	value := bytes.Repeat([]byte("x"), 10_000)
	for i := range 300 {
		clustertest.Put(t, n, fmt.Sprint(i), string(value))
	}
	m := clustertest.NewMirror(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{MaxPendingBytes: 200_000})
	wait.Eventually(t, "updates are pending", func() bool { return m.Watch.Stats().Pending > 0 })
	m.Follow()
	m.Equals("in the end", clustertest.KeysOf(t, n, ">"))
}

// TestClientWatchFailover: the leader fails during changes. Watches on all NATS servers end up with
// the correct state.
func TestClientWatchFailover(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	urls := others[0].NATSURL() + "," + others[1].NATSURL()
	ms := []*clustertest.Mirror{
		clustertest.MirrorOf(t, clustertest.NewClient(t, others[0].NATSURL()), ">", nats.WatchOptions{}),
		clustertest.MirrorOf(t, clustertest.NewClient(t, others[1].NATSURL()), "k.*", nats.WatchOptions{}),
		clustertest.MirrorOf(t, clustertest.NewClient(t, leader.NATSURL()+","+urls), ">", nats.WatchOptions{}),
	}
	writer := clustertest.NewClient(t, urls)
	for i := range 200 {
		if i == 100 {
			clustertest.Stop(t, leader)
		}
		if _, err := writer.Put(wait.Bounded(t), fmt.Sprintf("k.%d", i%30), fmt.Append(nil, i)); err != nil {
			t.Fatal(err)
		}
	}
	next, _ := clustertest.Split(t, others)
	want := clustertest.KeysOf(t, next, ">")
	for i, m := range ms {
		m.Equals(fmt.Sprintf("watch %d", i), want)
	}
}

// TestClientWatchRestore: a watch follows a restored backup, which returns keys to old values.
func TestClientWatchRestore(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	churn(t, n, 100, 20)
	old := clustertest.KeysOf(t, n, ">")
	var backup bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	m := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{})
	churn(t, n, 100, 20)
	clustertest.Put(t, n, "new", "x")
	m.Equals("before", clustertest.KeysOf(t, n, ">"))
	m.Lock()
	m.Back = true
	m.Unlock()
	if _, err := n.Restore(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	m.Equals("after the restore", old)
}

// TestRestoreAfterFirstWatch: a backup is restored before a new client has received its first
// beacon. A raw watch reports the loss, and a later one does not.
func TestRestoreAfterFirstWatch(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, n, "k", "old")
	var backup bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, n, "k", "new")
	wait.Eventually(t, "the leader sends beacons", clustertest.Inside(n).Publishing.HearsLeader)
	raw := func() *nats.Watch {
		t.Helper()
		w, err := clustertest.NewClient(t, n.NATSURL()).Watch(t.Context(), "k", nats.WatchOptions{Raw: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(w.Stop)
		if u, err := w.Next(wait.Bounded(t)); err != nil || u.Kind != nats.Synced {
			t.Fatalf("%+v, %v; want Synced", u, err)
		}
		return w
	}
	w := raw()
	if _, err := n.Restore(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	for lost := false; !lost; {
		u, err := w.Next(wait.Bounded(t))
		if err != nil {
			t.Fatalf("the loss is not reported: %v", err)
		}
		lost = u.Kind == nats.Lost
	}
	later := raw()
	beacons, err := clustertest.Connect(t, n.NATSURL()).SubscribeSync(clustertest.ConfigOf(n).Subjects.Beacon())
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := beacons.NextMsgWithContext(wait.Bounded(t)); err != nil {
			t.Fatal(err)
		}
	}
	clustertest.Put(t, n, "k", "newer")
	if u, err := later.Next(wait.Bounded(t)); err != nil || u.Kind != nats.Changed {
		t.Errorf("a later watch returned %+v, %v; want the next change", u, err)
	}
}

// TestClientWatchRestoreFromOtherCluster: a backup of another cluster is restored, in which keys
// have the same revisions as here but other values.
func TestClientWatchRestoreFromOtherCluster(t *testing.T) {
	t.Parallel()
	other, n := clustertest.StartReady(t, clustertest.Single(t)), clustertest.StartReady(t, clustertest.Single(t))
	there, here := clustertest.Put(t, other, "k", "theirs"), clustertest.Put(t, n, "k", "ours")
	if there != here {
		t.Fatalf("the keys are at revisions %d and %d, but the test needs them equal", there, here)
	}
	m := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{})
	m.Equals("before", clustertest.KeysOf(t, n, ">"))
	m.Lock()
	m.Back = true
	m.Unlock()
	backup, _ := clustertest.BackupOf(t, other)
	clustertest.RestoreInto(t, n, backup)
	m.Equals("after the restore", map[string]string{"k": "theirs"})
}

// TestClientWatchAfterDataDirRollback: an operator replaces the node's files with an older copy.
// The new leader may have a lower, equal or higher term. A watch returns to the old state, and a
// raw watch reports that it may have missed anything.
func TestClientWatchAfterDataDirRollback(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name          string
		before, after int // extra starts
	}{
		{"an earlier term", 1, 0},
		{"the same term", 0, 0},
		{"a later term", 0, 1},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			config.NATS = freeport.Address(t)
			again := func(starts int) (n *node.Node) {
				for ; starts > 0; starts-- {
					clustertest.Stop(t, clustertest.StartReady(t, config)) // each in a new term
				}
				return clustertest.StartReady(t, config)
			}
			n := again(0)
			churn(t, n, 100, 20)
			earlier := clustertest.KeysOf(t, n, ">")
			clustertest.Stop(t, n)
			kept := t.TempDir()
			if err := os.CopyFS(kept, os.DirFS(config.DataDir)); err != nil {
				t.Fatal(err)
			}
			n = again(c.before)
			m := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{})
			raw := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{Raw: true})
			wait.Eventually(t, "the raw watch is synced", func() bool { return raw.Told(nats.Synced) == 1 })
			churn(t, n, 100, 20)
			clustertest.Put(t, n, "new", "x")
			m.Equals("before", clustertest.KeysOf(t, n, ">"))
			for _, m := range []*clustertest.Mirror{m, raw} {
				m.Lock()
				m.Back = true
				m.Unlock()
			}
			clustertest.Stop(t, n)
			config.DataDir = kept
			n = again(c.after)
			m.Equals("after the data directory was rolled back", earlier)
			wait.Eventually(t, "the raw watch reports the loss of all keys", func() bool {
				raw.Lock()
				defer raw.Unlock()
				return slices.Contains(raw.Causes, "the store was replaced, or restored from older files")
			})
			clustertest.Put(t, n, "later", "x")
			m.Equals("later", clustertest.KeysOf(t, n, ">"))
		})
	}
}

// TestClientWatchBounds: a watch with too many keys ends with an error that says so.
func TestClientWatchBounds(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	few := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{MaxKeys: 10})
	for i := range 20 {
		clustertest.Put(t, n, fmt.Sprint(i), "")
		if _, err := n.Delete(wait.Bounded(t), fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}
	clustertest.Put(t, n, "0", "")
	few.Equals("after many keys were created and deleted", clustertest.KeysOf(t, n, ">"))
	for i := range 20 {
		clustertest.Put(t, n, fmt.Sprint(i), "")
	}
	wait.Receive(t, "the watch exceeds its limit and stops", few.Stopped)
	if few.Err != nats.ErrTooManyKeys {
		t.Errorf("the watch that started with few keys ended with %v, want ErrTooManyKeys", few.Err)
	}
	m := clustertest.MirrorOf(t, clustertest.NewClient(t, n.NATSURL()), ">", nats.WatchOptions{MaxKeys: 10})
	wait.Receive(t, "the mirror exceeds its limit and stops", m.Stopped)
	if m.Err != nats.ErrTooManyKeys {
		t.Errorf("the watch ended with %v, want ErrTooManyKeys", m.Err)
	}
	c := clustertest.NewClient(t, n.NATSURL())
	if _, err := c.Watch(wait.Bounded(t), "a..*", nats.WatchOptions{}); !errors.Is(err, fanout.ErrBadPattern) {
		t.Errorf("Watch with a bad pattern = %v, want ErrBadPattern", err)
	}
	if _, err := c.Watch(wait.Bounded(t), ">", nats.WatchOptions{MaxKeys: -1}); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("Watch with a bad option = %v, want ErrBadOption", err)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	w, err := c.Watch(ctx, ">", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	cause := errors.New("enough")
	cancel(cause)
	wait.Eventually(t, "the watch ends with its context", func() bool { return w.Err() == cause })
	w, err = c.Watch(wait.Bounded(t), ">", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	if w.Err() != nats.ErrClientClosed {
		t.Errorf("a watch of a closed client ended with %v, want ErrClientClosed", w.Err())
	}
	if _, err := c.Watch(wait.Bounded(t), ">", nats.WatchOptions{}); !errors.Is(err, nats.ErrClientClosed) {
		t.Errorf("Watch on a closed client = %v, want ErrClientClosed", err)
	}
}
