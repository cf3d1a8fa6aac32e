package node_test

import (
	"errors"
	"io"
	"strconv"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestForeignPeerIsDroppedOnLearningCluster: a node of another cluster connects before this one
// knows its own cluster ID. Learning the ID closes the connection, so that the foreign node cannot
// replicate its log here.
func TestForeignPeerIsDroppedOnLearningCluster(t *testing.T) {
	t.Parallel()
	c, _ := clustertest.Participant(t)
	c.Port.Raft.Open()
	other := clustertest.Stranger(t, "n2")
	defer other.Close()
	conn, err := other.Dial(raft.ServerAddress(c.Port.Raft.Addr().String()), wait.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	node.LearnCluster(c, "this one")
	if err := conn.SetReadDeadline(time.Now().Add(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("read = %v, want EOF from a closed connection", err)
	}
}

// TestJoinerDelaysStaleReads: a new member serves stale reads only once it has everything that was
// committed when it joined.
func TestJoinerDelaysStaleReads(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	for i := range 1000 {
		clustertest.Put(t, leader, "other."+strconv.Itoa(i), "")
	}
	clustertest.Put(t, leader, "k", "v")
	config := clustertest.JoinConfig(t, leader, "n2")
	config.Nonvoter = true
	n := clustertest.Join(t, config)
	if _, err := n.Get(wait.Bounded(t), "k", node.Stale(0)); err != nil {
		t.Errorf("k: %v", err)
	}
	if n.HasRecoveredWith(clustertest.Inside(clustertest.StartReady(t, clustertest.SingleInMemory(t))).Machine) {
		t.Error("the node counts as recovered although its state machine has applied only the first commands")
	}
}
