package raftwatch

import (
	"io"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestRollingRestart: nodes are restarted one after the other, each when all nodes have received a
// beacon. No change is missing, and none is announced as lost.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	c.makeFirstLeader()
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	stop := c.load(5)
	for i, n := range c.nodes {
		c.waitForWrites(100)
		next := c.nodes[(i+1)%3]
		next.takeOver(n)
		n.cancel()
		n.published <- <-n.published
		n.stop()
		n.changed = next.changed // it takes over only when it has received a beacon
		n.start()
		c.waitForBeacons()
	}
	stop()
	c.apply("end=1")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	m.equals(c.leader())
}

// TestRestartOfAll: all nodes are restarted from their disks, with snapshots, so no node knows what
// was published. That is announced, and clients get the state again, even if nothing more is
// written.
func TestRestartOfAll(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	for _, n := range c.nodes {
		n.onDisk(t.TempDir())
	}
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	stop := c.load(2)
	c.waitForWrites(100)
	stop()
	last := c.apply("end=1")
	m.equals(c.leader())
	for _, n := range c.nodes {
		n.waitFor(last)
		if err := n.raft.Load().Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range c.nodes {
		n.stop()
	}
	c.start()
	wait.Eventually(t, "what was before is announced as lost", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.covered(1) && l.covered(last)
	})
	m.equals(c.leader())
	c.mirror().equals(c.leader())
	c.apply("behind=1")
	l.complete()
	m.equals(c.leader())
}

// onDisk makes the node store everything in a directory.
func (n *node) onDisk(dir string) {
	t := n.cluster.t
	t.Helper()
	log := filepath.Join(dir, "log")
	if err := os.Mkdir(log, 0o700); err != nil {
		t.Fatal(err)
	}
	store, err := wal.Open(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		n.stop()
		store.Close()
	})
	n.store, n.changed = store, timeouts(patientTimeout)
	if n.snapshots, err = raft.NewFileSnapshotStore(dir, 2, io.Discard); err != nil {
		t.Fatal(err)
	}
}

// waitFor waits until the node has applied the entry at index.
func (n *node) waitFor(index uint64) {
	n.cluster.t.Helper()
	wait.Eventually(n.cluster.t, string(n.id)+" has applied an entry", func() bool { return n.machine.index.revision() >= index })
}

// takeOver makes the node leader in place of one of the others.
func (n *node) takeOver(others ...*node) {
	n.cluster.t.Helper()
	wait.Eventually(n.cluster.t, string(n.id)+" leads", func() bool {
		if leader := n.cluster.leading(others); leader != nil {
			leader.raft.Load().LeadershipTransferToServer(n.id, n.address).Error() // repeated until it works
		}
		return n.leads()
	})
}
