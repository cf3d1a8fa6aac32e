package node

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
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/nats"
)

// TestClientWatchState: a watch starts with the current state, and continues with changes.
func TestClientWatchState(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	churn(t, n, 200, 50)
	put(t, n, "other", "x")
	m := mirrorOf(t, client(t, n.NATSURL()), "k.>", nats.WatchOptions{})
	m.equals("at the beginning", state(t, n, "k.>"))
	eventually(t, "the watch says that this is all", func() bool { return m.told(nats.Synced) == 1 })
	churn(t, n, 200, 50)
	m.equals("behind the beginning", state(t, n, "k.>"))
	if s := m.w.Stats(); s.Losses > 0 {
		t.Errorf("nothing was lost, and the watch counts %+v", s)
	}
	m.w.Stop()
	if _, err := m.w.Next(bounded(t)); !errors.Is(err, nats.ErrStopped) {
		t.Errorf("Next after the end: %v", err)
	}
}

// TestClientWatchCut: while a client is disconnected, keys are created, changed and deleted. The watch
// reports within two beacons that it is out of date, and later has all changes.
func TestClientWatchCut(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name string
		cut  func(*link)
		heal func(*link)
	}{
		{"the connection breaks", func(k *link) { k.cut() }, func(*link) {}},
		{"the network stands still", func(k *link) { k.hold(true, true) }, func(k *link) { k.hold(false, false) }},
		{"what the broker says does not arrive", func(k *link) { k.hold(false, true) }, func(k *link) { k.hold(false, false) }},
		{"the network vanishes for good", func(k *link) { k.hold(true, true) }, func(k *link) { k.hold(false, false); k.cut() }},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			n := lead(t, single(t))
			churn(t, n, 100, 30)
			k := newLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
			m := mirrorOf(t, client(t, k.url()), ">", nats.WatchOptions{})
			m.equals("at the beginning", state(t, n, ">"))
			eventually(t, "the watch has begun", func() bool { return m.told(nats.Synced) == 1 })
			c.cut(k)
			churn(t, n, 100, 30)
			if c.name != "the connection breaks" {
				eventually(t, "the watch is stale", func() bool { return m.told(nats.Stale) == 1 })
			}
			churn(t, n, 20, 30)
			c.heal(k)
			m.equals("behind the cut", state(t, n, ">"))
			eventually(t, "the watch is fresh", func() bool { return m.told(nats.Stale) == m.told(nats.Fresh) })
			put(t, n, "last", "x")
			m.equals("later", state(t, n, ">"))
		})
	}
}

// TestClientWatchReconnects: after a reconnect the watch requests what was published meanwhile. It waits
// neither for a beacon nor for another change or a verification.
func TestClientWatchReconnects(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	var lose atomic.Bool
	k := newLossy(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		return lose.Load() && subject == "_watch.beacon"
	})
	m := mirrorOf(t, clientOn(t, linkConn(t, k), noVerify), ">", nats.WatchOptions{})
	put(t, n, "a", "1")
	verified(t, n, m)
	lose.Store(true)
	k.refuse(true)
	missed := put(t, n, "a", "2")
	eventually(t, "the change is published", func() bool { return n.Status().Publish.Confirmed >= missed })
	k.refuse(false)
	m.equals("after the reconnect", state(t, n, ">"))
}

// TestClientWatchSlow: a slow consumer loses buffered updates, but in the end gets the current state.
// The buffer stays within its limits.
func TestClientWatchSlow(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	m := newMirror(t, client(t, n.NATSURL()), ">", nats.WatchOptions{MaxPending: 50})
	churn(t, n, 1000, 100)
	eventually(t, "all events arrived, or the client library had no room for some", func() bool {
		s := m.w.Stats()
		return s.Events >= 500 || s.Losses > 0
	})
	if s := m.w.Stats(); s.Pending > 50 {
		t.Errorf("%d updates wait", s.Pending)
	}
	m.follow()
	m.equals("when the consumer comes", state(t, n, ">"))
	eventually(t, "the watch is fresh", func() bool { return m.told(nats.Synced) == 1 && m.told(nats.Stale) == m.told(nats.Fresh) })
}

// TestClientWatchLarge: the state is larger than the watch's buffer, and the consumer is slow.
func TestClientWatchLarge(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	value := bytes.Repeat([]byte("x"), 10_000)
	for i := range 300 {
		put(t, n, fmt.Sprint(i), string(value))
	}
	m := newMirror(t, client(t, n.NATSURL()), ">", nats.WatchOptions{MaxPendingBytes: 200_000})
	eventually(t, "some is there", func() bool { return m.w.Stats().Pending > 0 })
	m.follow()
	m.equals("in the end", state(t, n, ">"))
}

// TestClientWatchLeaderGoes: the leader fails during changes. Watches at all brokers have the correct
// state in the end.
func TestClientWatchLeaderGoes(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	leader, others := split(t, nodes)
	urls := others[0].NATSURL() + "," + others[1].NATSURL()
	ms := []*mirror{
		mirrorOf(t, client(t, others[0].NATSURL()), ">", nats.WatchOptions{}),
		mirrorOf(t, client(t, others[1].NATSURL()), "k.*", nats.WatchOptions{}),
		mirrorOf(t, client(t, leader.NATSURL()+","+urls), ">", nats.WatchOptions{}),
	}
	writer := client(t, urls)
	for i := range 200 {
		if i == 100 {
			stop(t, leader)
		}
		if _, err := writer.Put(bounded(t), fmt.Sprintf("k.%d", i%30), fmt.Append(nil, i)); err != nil {
			t.Fatal(err)
		}
	}
	next, _ := split(t, others)
	want := state(t, next, ">")
	for i, m := range ms {
		m.equals(fmt.Sprintf("watch %d", i), want)
	}
}

// TestClientWatchRestore: a watch follows a restored backup, which returns keys to old values.
func TestClientWatchRestore(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	churn(t, n, 100, 20)
	old := state(t, n, ">")
	var backup bytes.Buffer
	if _, err := n.Backup(bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	m := mirrorOf(t, client(t, n.NATSURL()), ">", nats.WatchOptions{})
	churn(t, n, 100, 20)
	put(t, n, "new", "x")
	m.equals("before", state(t, n, ">"))
	m.mu.Lock()
	m.back = true
	m.mu.Unlock()
	if _, err := n.Restore(bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	m.equals("behind the restore", old)
}

// TestRestoreAfterFirstWatch: a backup is restored before the first beacon has come to a new client. A raw watch reports
// the loss, and a later one does not.
func TestRestoreAfterFirstWatch(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	put(t, n, "k", "old")
	var backup bytes.Buffer
	if _, err := n.Backup(bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	put(t, n, "k", "new")
	eventually(t, "the leader sends beacons", n.publishing.HearsLeader)
	raw := func() *nats.Watch {
		t.Helper()
		w, err := client(t, n.NATSURL()).Watch(bounded(t), "k", nats.WatchOptions{Raw: true})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(w.Stop)
		if u, err := w.Next(bounded(t)); err != nil || u.Kind != nats.Synced {
			t.Fatalf("%+v, %v; want Synced", u, err)
		}
		return w
	}
	w := raw()
	if _, err := n.Restore(bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	for lost := false; !lost; {
		u, err := w.Next(bounded(t))
		if err != nil {
			t.Fatalf("the loss is not reported: %v", err)
		}
		lost = u.Kind == nats.Lost
	}
	later := raw()
	beacons, err := connect(t, n.NATSURL()).SubscribeSync(n.config.Subjects.Beacon())
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		if _, err := beacons.NextMsgWithContext(bounded(t)); err != nil {
			t.Fatal(err)
		}
	}
	put(t, n, "k", "newer")
	if u, err := later.Next(bounded(t)); err != nil || u.Kind != nats.Changed {
		t.Errorf("a watch that came later has %+v, %v; want the next change", u, err)
	}
}

// TestClientWatchRestoreElsewhere: a backup of another cluster is restored, in which keys have the same
// revisions as here but other values.
func TestClientWatchRestoreElsewhere(t *testing.T) {
	t.Parallel()
	other, n := lead(t, single(t)), lead(t, single(t))
	there, here := put(t, other, "k", "theirs"), put(t, n, "k", "ours")
	if there != here {
		t.Fatalf("the keys are at revisions %d and %d", there, here)
	}
	m := mirrorOf(t, client(t, n.NATSURL()), ">", nats.WatchOptions{})
	m.equals("before", state(t, n, ">"))
	m.mu.Lock()
	m.back = true
	m.mu.Unlock()
	backup, _ := backupOf(t, other)
	restoreInto(t, n, backup)
	m.equals("behind the restore", map[string]string{"k": "theirs"})
}

// TestClientWatchPutBack: an operator replaces the node's files with an older copy. The new leader may
// have a lower, the same or a higher term. A watch returns to the old state; a raw watch reports that
// it may have missed anything.
func TestClientWatchPutBack(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name          string
		before, after int // starts more than there must be
	}{
		{"an earlier term", 1, 0},
		{"the same term", 0, 0},
		{"a later term", 0, 1},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			config := single(t)
			config.NATS = freeport.Address(t)
			again := func(starts int) (n *Node) {
				for ; starts > 0; starts-- {
					stop(t, lead(t, config)) // each in a term of its own
				}
				return lead(t, config)
			}
			n := again(0)
			churn(t, n, 100, 20)
			earlier := state(t, n, ">")
			stop(t, n)
			kept := t.TempDir()
			if err := os.CopyFS(kept, os.DirFS(config.DataDir)); err != nil {
				t.Fatal(err)
			}
			n = again(c.before)
			m := mirrorOf(t, client(t, n.NATSURL()), ">", nats.WatchOptions{})
			raw := mirrorOf(t, client(t, n.NATSURL()), ">", nats.WatchOptions{Raw: true})
			eventually(t, "the raw watch has begun", func() bool { return raw.told(nats.Synced) == 1 })
			churn(t, n, 100, 20)
			put(t, n, "new", "x")
			m.equals("before", state(t, n, ">"))
			for _, m := range []*mirror{m, raw} {
				m.mu.Lock()
				m.back = true
				m.mu.Unlock()
			}
			stop(t, n)
			config.DataDir = kept
			n = again(c.after)
			m.equals("behind files of an earlier time", earlier)
			eventually(t, "the raw watch tells that it knows nothing any more", func() bool {
				raw.mu.Lock()
				defer raw.mu.Unlock()
				return slices.Contains(raw.causes, "the store was replaced, or restored from earlier files")
			})
			put(t, n, "later", "x")
			m.equals("later", state(t, n, ">"))
		})
	}
}

// TestClientWatchBounds: a watch with too many keys ends with an error that says so.
func TestClientWatchBounds(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	few := mirrorOf(t, client(t, n.NATSURL()), ">", nats.WatchOptions{MaxKeys: 10})
	for i := range 20 {
		put(t, n, fmt.Sprint(i), "")
		if _, err := n.Delete(bounded(t), fmt.Sprint(i)); err != nil {
			t.Fatal(err)
		}
	}
	put(t, n, "0", "")
	few.equals("behind much that came and went", state(t, n, ">"))
	for i := range 20 {
		put(t, n, fmt.Sprint(i), "")
	}
	<-few.stopped
	if few.err != nats.ErrTooManyKeys {
		t.Errorf("the watch that has begun with few keys ended with %v", few.err)
	}
	m := mirrorOf(t, client(t, n.NATSURL()), ">", nats.WatchOptions{MaxKeys: 10})
	<-m.stopped
	if m.err != nats.ErrTooManyKeys {
		t.Errorf("the watch ended with %v", m.err)
	}
	c := client(t, n.NATSURL())
	if _, err := c.Watch(bounded(t), "a..*", nats.WatchOptions{}); !errors.Is(err, fanout.ErrBadPattern) {
		t.Errorf("a bad pattern: %v", err)
	}
	if _, err := c.Watch(bounded(t), ">", nats.WatchOptions{MaxKeys: -1}); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("a bad option: %v", err)
	}
	ctx, cancel := context.WithCancelCause(context.Background())
	w, err := c.Watch(ctx, ">", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	cause := errors.New("enough")
	cancel(cause)
	eventually(t, "the watch ends with its context", func() bool { return w.Err() == cause })
	w, err = c.Watch(bounded(t), ">", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	c.Close()
	if w.Err() != nats.ErrClientClosed {
		t.Errorf("a watch of a closed client: %v", w.Err())
	}
	if _, err := c.Watch(bounded(t), ">", nats.WatchOptions{}); !errors.Is(err, nats.ErrClientClosed) {
		t.Errorf("a watch of a closed client: %v", err)
	}
}
