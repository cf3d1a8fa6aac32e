package watch_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func eventsFile(n *node.Node) string { return clustertest.Inside(n).Dir.Events() }

// overwriteBeforeSnapshot sets a.k to 1 and 2, which only the ring remembers, because they have a
// TTL. It returns the position before them.
func overwriteBeforeSnapshot(t *testing.T, n *node.Node) (from uint64) {
	t.Helper()
	from = n.Revision()
	for _, value := range []string{"1", "2"} {
		if _, err := n.Put(wait.Bounded(t), "a.k", []byte(value), node.TTL(time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	clustertest.TakeSnapshot(t, n)
	return from
}

func wantReplay(t *testing.T, n *node.Node, pattern string, from any, want ...string) {
	t.Helper()
	wantNext(t, startFrom(t, clustertest.NewClient(t, n.NATSURL()), pattern, from, nats.WatchOptions{}), want...)
}

func wantNoEventsFile(t *testing.T, n *node.Node) {
	t.Helper()
	if _, err := os.Stat(eventsFile(n)); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the file of saved events exists: %v", err)
	}
}

// TestSavedEventsAreOnlyACache: whatever is wrong with the file, the node starts as after a crash,
// and deletes it.
func TestSavedEventsAreOnlyACache(t *testing.T) {
	t.Parallel()
	for name, tamper := range map[string]func(c *node.Config, path string, earlier []byte) error{
		"missing":             func(_ *node.Config, path string, _ []byte) error { return os.Remove(path) },
		"truncated":           func(_ *node.Config, path string, _ []byte) error { return os.Truncate(path, 60) },
		"of another snapshot": func(_ *node.Config, path string, earlier []byte) error { return os.WriteFile(path, earlier, 0o600) },
		"above a smaller ring": func(c *node.Config, _ string, _ []byte) error {
			c.Ring.MaxBytes = 1 << 20
			return nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.Single(t)
			n := clustertest.StartReady(t, config)
			from := overwriteBeforeSnapshot(t, n)
			clustertest.Stop(t, n)
			earlier, err := os.ReadFile(eventsFile(n))
			if err != nil {
				t.Fatal(err)
			}
			n = clustertest.StartReady(t, config)
			for range 2 {
				clustertest.Put(t, n, "large", strings.Repeat("x", 500_000))
			}
			clustertest.TakeSnapshot(t, n)
			wantReplay(t, n, "a.>", from, "a.k=1", "a.k=2", "synced")
			clustertest.Stop(t, n)
			if err := tamper(&config, eventsFile(n), earlier); err != nil {
				t.Fatal(err)
			}
			n = clustertest.StartReady(t, config)
			wantNoEventsFile(t, n)
			clustertest.WantEntry(t, n, "a.k", "2")
			wantReplay(t, n, "a.>", from, "gone")
		})
	}
}

// TestForeignFileNamedEventsStays: an application may keep its own files in the data directory.
func TestForeignFileNamedEventsStays(t *testing.T) {
	t.Parallel()
	const own = "the application's own events\n"
	config := clustertest.Single(t)
	path := filepath.Join(config.DataDir, "events")
	if err := os.WriteFile(path, []byte(own), 0o600); err != nil {
		t.Fatal(err)
	}
	n := clustertest.StartReady(t, config)
	overwriteBeforeSnapshot(t, n)
	clustertest.Stop(t, n)
	if got, err := os.ReadFile(path); string(got) != own {
		t.Errorf("after a start and a stop, the file holds %q, %v; want %q", got, err, own)
	}
}

// TestRestartKeepsNoPurgedValue: snapshots omit purges, so a purged value must not be saved, not
// even as the previous value of a later event.
func TestRestartKeepsNoPurgedValue(t *testing.T) {
	t.Parallel()
	for _, purgeFirst := range []bool{true, false} {
		config := clustertest.Single(t)
		n := clustertest.StartReady(t, config)
		ctx, start := wait.Bounded(t), n.Revision()
		clustertest.Put(t, n, "token.live", "hunter2")
		clustertest.Put(t, n, "token.live", "hunter2, changed")
		expire(t, n, "token.expired", "hunter2")
		if !purgeFirst {
			clustertest.TakeSnapshot(t, n)
		}
		if _, err := clustertest.NewClient(t, n.NATSURL()).PurgeAll(ctx, "token.>"); err != nil {
			t.Fatal(err)
		}
		from := n.Revision()
		clustertest.Put(t, n, "a.k", "1")
		if purgeFirst {
			clustertest.TakeSnapshot(t, n)
		}
		for range 2 {
			clustertest.Stop(t, n)
			if file, err := os.ReadFile(eventsFile(n)); err != nil || bytes.Contains(file, []byte("hunter2")) {
				t.Fatalf("the saved events are %q, %v; want them without the purged values", file, err)
			}
			n = clustertest.StartReady(t, config)
			wantReplay(t, n, "token.live", start, "gone")
			wantReplay(t, n, "token.expired", start, "gone")
			wantReplay(t, n, "a.>", from, "a.k=1", "synced")
			if _, err := n.Watch(ctx, "token.>", fanout.FromRevision(start+1)); !errors.As(err, new(*fanout.CompactedError)) {
				t.Errorf("an in-process watch from before the purge returns %v, want a CompactedError", err)
			}
		}
	}
}

// TestSavedEventsAreNotNews: after a restart, only a watcher that asks for them receives the saved
// events.
func TestSavedEventsAreNotNews(t *testing.T) {
	t.Parallel()
	conn := clustertest.ExternalBroker(t)
	config := clustertest.OnBroker(t, conn)
	n := clustertest.StartReady(t, config)
	from := overwriteBeforeSnapshot(t, n)
	clustertest.Stop(t, n)

	published := clustertest.Subscribe(t, conn, ">")
	n = clustertest.Start(t, config)
	live, initial := clustertest.Watch(t, n, ">"), clustertest.Watch(t, n, ">", fanout.WithInitial())
	resumed := clustertest.Watch(t, n, ">", fanout.FromRevision(from+1))
	if got := published.Seen(clustertest.Put(t, n, "a.k", "3")); len(got) != 1 {
		t.Errorf("%v were published, want only the new change", got)
	}
	published.NoResets()
	for w, want := range map[*fanout.Watcher]string{live: "3", initial: "23", resumed: "123"} {
		got := ""
		for !strings.HasSuffix(got, "3") {
			e := clustertest.Next(t, w)
			if got += string(e.Value); e.Op == fanout.Reset || e.Op == fanout.Lagged {
				t.Errorf("a watcher received %v after the values %q", e, got)
			}
		}
		if got != want {
			t.Errorf("a watcher received the values %q, want %q", got, want)
		}
	}
}

// TestSavedEventsStayWithTheirCluster: a cluster that starts from a backup does not adopt a
// leftover file, and a restart does not let a watch pass that restore.
func TestSavedEventsStayWithTheirCluster(t *testing.T) {
	t.Parallel()
	old := clustertest.StartReady(t, clustertest.Single(t))
	from := overwriteBeforeSnapshot(t, old)
	backup, _ := clustertest.BackupOf(t, old)
	clustertest.Stop(t, old)

	config := clustertest.Single(t)
	config.FromBackup = clustertest.WriteTemp(t, "state.backup", backup)
	if err := os.Rename(eventsFile(old), filepath.Join(config.DataDir, "events")); err != nil {
		t.Fatal(err)
	}
	n := clustertest.StartReady(t, config)
	restored := clustertest.Put(t, n, "a.k", "0")
	wantNoEventsFile(t, n)
	wantReplay(t, n, "a.>", from, "gone")
	overwriteBeforeSnapshot(t, n)
	clustertest.Stop(t, n)

	n = clustertest.StartReady(t, config) // still with FromBackup, which now has no effect
	wantReplay(t, n, "a.>", from, "gone")
	wantReplay(t, n, "a.>", restored, "a.k=1", "a.k=2", "synced")
}

// TestWatchFromTriesOtherNodes: the leader has lost its ring in a crash, but its followers have the
// changes.
func TestWatchFromTriesOtherNodes(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	from := overwriteBeforeSnapshot(t, leader)
	wait.Eventually(t, "a follower has the changes", func() bool { return others[0].Revision() >= leader.Revision() })
	clustertest.TakeSnapshot(t, others[0])
	clustertest.Stop(t, others[0])
	if err := os.Remove(eventsFile(others[0])); err != nil {
		t.Fatal(err)
	}
	crashed := clustertest.Restart(t, others[0])
	wait.Eventually(t, "the restarted node is the leader", func() bool {
		for _, n := range []*node.Node{leader, others[1]} {
			_ = n.Transfer(wait.Bounded(t), crashed.ID()) // only the leader can
		}
		return crashed.Leader() == crashed.ID()
	})
	c := clustertest.NewClient(t, leader.NATSURL())
	for range 30 { // a third start at the restarted node
		w := startFrom(t, c, "a.>", from, nats.WatchOptions{})
		wantNext(t, w, "a.k=1", "a.k=2", "synced")
		w.Stop()
	}
}

// TestForeignPositionIsNamed: the node sees only a revision that is too old or too new.
func TestForeignPositionIsNamed(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	old := clustertest.Put(t, n, "a", "1")
	backup, _ := clustertest.BackupOf(t, n)
	clustertest.RestoreInto(t, n, backup)
	ctx, c := wait.Bounded(t), clustertest.NewClient(t, n.NATSURL())
	for cluster, foreign := range map[string]bool{"00000000": true, n.ClusterID()[:8]: false} {
		for _, revision := range []uint64{old, old + 1000} {
			position := fmt.Sprint(revision, "-", cluster)
			_, since := c.SincePosition(ctx, "a", position)
			w := startFrom(t, c, "a", position, nats.WatchOptions{})
			u, watch := w.Next(ctx)
			for watch == nil && (u.Kind == nats.Stale || u.Kind == nats.Fresh) { // on a busy host
				u, watch = w.Next(ctx)
			}
			for _, err := range []error{since, watch} {
				if !errors.Is(err, nats.ErrGone) || strings.Contains(err.Error(), "another cluster") != foreign {
					t.Errorf("from %s: %v; want ErrGone, about another cluster: %t", position, err, foreign)
				}
			}
		}
	}
}
