package node

import (
	"bytes"
	"context"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

// TestRestoreBelowOldLeader: a leader that has lost its majority gets ahead of the others, which restore a backup
// meanwhile. When it is connected again it follows the new leader, although the restored snapshot is below the end of its
// log.
func TestRestoreBelowOldLeader(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for name, alone := range map[string]func(t *testing.T, old *Node){
		"with uncommitted entries": func(t *testing.T, old *Node) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			last := old.consensus.Raft.LastIndex()
			for range 50 { // only this node has these
				go old.Put(ctx, "uncommitted", nil)
			}
			eventually(t, "it has more in its log", func() bool { return old.consensus.Raft.LastIndex() >= last+50 })
		},
		"with a restore of its own": func(t *testing.T, old *Node) { restoreAlone(t, old) },
	} {
		cases.Run(t, name, func(t *testing.T) {
			onDiskAndInMemory(t, func(t *testing.T, adjust func(*Config)) { restoreBelow(t, adjust, alone) })
		})
	}
}

// restoreBelow disconnects a leader, and calls alone to put it ahead of the others. The others restore a backup. Then
// it connects the old leader again, and checks that it follows.
func restoreBelow(t *testing.T, adjust func(*Config), alone func(t *testing.T, old *Node)) {
	w := newNetwork(t, adjust)
	old, others := split(t, w.nodes)
	put(t, old, "k", "then")
	backup, _ := backupOf(t, old)
	put(t, old, "k", "now")
	watcher := watch(t, old, "after")
	w.apart(old).each(func(k *link) { k.refuse(true) })
	alone(t, old)
	next := leaderAmong(t, others)
	r, err := next.Restore(bounded(t), bytes.NewReader(backup))
	if err != nil {
		t.Fatal(err)
	}
	if end := old.consensus.Raft.LastIndex(); end <= r.Revision+1 {
		t.Fatalf("the old leader has entries up to %d, and the backup was restored at %d", end, r.Revision)
	}
	w.apart(old).heal()
	put(t, next, "after", "v")
	sameState(t, w.nodes)
	wantEntry(t, old, "k", "then")
	told(t, old, watcher, "after", "v")
	watcher = watch(t, old, "again")
	put(t, next, "again", "v")
	told(t, old, watcher, "again", "v")
}

// restoreAlone makes a leader without a majority restore its own state at a much higher revision, and waits
// until it has lost leadership. That takes a lease, unless another node deposes the leader.
func restoreAlone(t *testing.T, leader *Node, others ...impersonator) {
	t.Helper()
	const above = 1000
	b, last := leader.machine.Backup(), leader.Revision()
	cluster, _ := leader.machine.Cluster()
	if err := b.MoveTo(cluster, last+above); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- leader.install(b, last+above, 0) }() // skips the barrier, which would fail
	for _, from := range others {
		from.depose(leader, last+above+2) // the entry after the restored snapshot
	}
	err := within(t, "restore", func() error { return <-done })
	errstest.OneLine(t, err, ErrUnknownOutcome, "restore it again")
}

// TestFollowsAfterARestoreAlone: a leader lost its majority during a restore. The next leader has all
// entries since the first, but the old one cannot accept them after its restored state. So the new
// leader takes a snapshot and sends that.
func TestFollowsAfterARestoreAlone(t *testing.T) {
	t.Parallel()
	onDiskAndInMemory(t, func(t *testing.T, adjust func(*Config)) {
		w := newNetwork(t, adjust)
		old, others := split(t, w.nodes)
		put(t, old, "k", "v")
		watcher := watch(t, old, "after")
		w.apart(old).each(func(k *link) { k.refuse(true) })
		restoreAlone(t, old)
		next := leaderAmong(t, others)
		put(t, next, "next", "v")
		w.apart(old).heal()
		sameState(t, w.nodes)
		for _, n := range others {
			if n != next {
				stop(t, n)
			}
		}
		last := put(t, next, "after", "v") // needs the node that was behind for a majority
		if e, err := old.Get(bounded(t), "after", Stale(last)); err != nil || string(e.Value) != "v" {
			t.Errorf("it has %+v, %v", e, err)
		}
		told(t, old, watcher, "after", "v")
		if trailing := next.consensus.Raft.ReloadableConfig().TrailingLogs; trailing < consensus.MinTrailing {
			t.Errorf("the leader keeps only %d entries for nodes that lag from now on", trailing)
		}
	})
}

// onDiskAndInMemory runs a test with nodes on disk, and with nodes in memory; with only one of these, chosen at random,
// unless long tests run completely.
func onDiskAndInMemory(t *testing.T, test func(t *testing.T, adjust func(*Config))) {
	kinds := []string{"on disk", "in memory"}
	if rand.IntN(2) == 0 {
		slices.Reverse(kinds)
	}
	for _, kind := range longtest.Some(1, kinds) {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, map[string]func(*Config){"on disk": func(*Config) {}, "in memory": inMemory}[kind])
		})
	}
}

// told waits until a watcher receives the last value of a key, or a Reset after which the store has
// that value.
func told(t *testing.T, n *Node, w *fanout.Watcher, key, value string) {
	t.Helper()
	for {
		e := next(t, w)
		now, err := n.machine.Get(key)
		if e.Op == fanout.Put && string(e.Value) == value || e.Op == fanout.Reset && err == nil && string(now.Value) == value {
			return
		}
	}
}

func wantEntry(t *testing.T, n *Node, key, value string) {
	t.Helper()
	if e, err := n.Get(bounded(t), key, Stale(0)); err != nil || string(e.Value) != value {
		t.Errorf("%s has %q of %s, %v; want %q", n.ID(), e.Value, key, err, value)
	}
}

var _ raft.MonotonicLogStore = (*raftstore.CoveredLog)(nil)
