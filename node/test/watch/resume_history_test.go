package watch_test

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// missChanges makes three changes under "user.", and returns the position before them.
func missChanges(t *testing.T, n *node.Node) (position uint64) {
	t.Helper()
	position = clustertest.Put(t, n, "user.1", "ann")
	clustertest.Put(t, n, "user.1", "bea")
	clustertest.Put(t, n, "user.2", "cem")
	if _, err := n.Delete(wait.Bounded(t), "user.1"); err != nil {
		t.Fatal(err)
	}
	return position
}

// wantMissedChanges checks that a watcher receives the changes of missChanges.
func wantMissedChanges(t *testing.T, w *fanout.Watcher) {
	t.Helper()
	for _, want := range []string{`put user.1 "ann" "bea"`, `put user.2 "" "cem"`, `delete user.1 "bea" ""`} {
		e := clustertest.Next(t, w)
		if got := fmt.Sprintf("%s %s %q %q", e.Op, e.Key, e.PrevValue, e.Value); got != want {
			t.Fatalf("the watcher received %s, want %s", got, want)
		}
	}
}

// TestPositionOutlivesOtherWritesAndCrashes: every way to resume continues from the history, until
// its own prefix has a change that the history omits.
func TestPositionOutlivesOtherWritesAndCrashes(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.Ring.Slots = 16
	n := clustertest.StartReady(t, config)
	position := missChanges(t, n)
	putWithTTL := func(key string) {
		t.Helper()
		if _, err := n.Put(wait.Bounded(t), key, nil, node.TTL(time.Hour)); err != nil {
			t.Fatal(err)
		}
	}
	watchHTTP := func(want ...string) {
		t.Helper()
		clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=user.>", fmt.Sprint(position)).Wants(want...)
	}
	wantResumes := func() {
		t.Helper()
		wantReplay(t, n, "user.>", position, "user.1=bea", "user.2=cem", "user.1=", "synced")
		watchHTTP("put user.1 bea", "put user.2 cem", "delete user.1")
		wantMissedChanges(t, clustertest.Watch(t, n, "user.>", fanout.FromRevision(position+1)))
	}
	for range 40 {
		putWithTTL("other.k")
	}
	wantResumes()

	clustertest.TakeSnapshot(t, n)
	clustertest.Stop(t, n)
	if err := os.Remove(eventsFile(n)); err != nil { // as after a crash
		t.Fatal(err)
	}
	n = clustertest.Restart(t, n)
	clustertest.WaitReady(t, n)
	wantResumes()

	w := clustertest.Watch(t, n, "user.>", fanout.FromRevision(position+1))
	putWithTTL("user.session")
	wantMissedChanges(t, w)
	if e := clustertest.Next(t, w); e.Key != "user.session" {
		t.Errorf("after the history, the watcher received %v, want the live change", e)
	}
	wantReplay(t, n, "user.>", position, "gone")
	watchHTTP("reset")
	if _, err := n.Watch(t.Context(), "user.>", fanout.FromRevision(position+1)); !errors.As(err, new(*fanout.CompactedError)) {
		t.Errorf("an in-process watch returns %v, want a CompactedError", err)
	}
}

// TestWatchResumesAcrossAnInstalledSnapshot: the watch starts at a node that never applies the
// changes, because it catches up from a snapshot.
func TestWatchResumesAcrossAnInstalledSnapshot(t *testing.T) {
	t.Parallel()
	leader, followers := clustertest.Split(t, clustertest.StartCluster(t, 3))
	clustertest.Stop(t, followers[0])
	position := missChanges(t, leader)
	for _, n := range []*node.Node{followers[1], leader} {
		wait.Eventually(t, "the node has the changes", func() bool { return n.Revision() >= leader.Revision() })
		clustertest.KeepNoLog(t, n)
		clustertest.TakeSnapshot(t, n)
	}
	clustertest.Stop(t, followers[1])
	clustertest.Stop(t, leader)

	w := clustertest.Watch(t, clustertest.Restart(t, followers[0]), "user.>", fanout.FromRevision(position+1))
	clustertest.Restart(t, leader)
	clustertest.Restart(t, followers[1])
	wantMissedChanges(t, w)
}
