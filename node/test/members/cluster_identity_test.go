package members_test

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestClusterIDIsStoredBeforeFirstWrite: the ID of the cluster is on disk before a write is
// acknowledged.
func TestClusterIDIsStoredBeforeFirstWrite(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	data, err := os.ReadFile(filepath.Join(config.DataDir, "identity"))
	if err != nil || !strings.Contains(string(data), n.Status().Cluster) {
		t.Errorf("the identity file contains %s, %v; want the cluster ID %s", data, err, n.Status().Cluster)
	}
}

// TestFailedStartDoesNotClaimDirectory: after a failed start, for example with the wrong ID and
// therefore the wrong ports, the data directory can still be used with a different ID.
func TestFailedStartDoesNotClaimDirectory(t *testing.T) {
	t.Parallel()
	running := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	config := clustertest.SingleWithHTTP(t)
	config.ID, config.HTTP = "wrong", strings.TrimPrefix(running.HTTPURL(), "http://")
	if _, err := node.Start(wait.Bounded(t), config); !errors.Is(err, node.ErrListen) {
		t.Fatalf("start with a port in use = %v, want ErrListen", err)
	}
	config.ID, config.HTTP = "right", "127.0.0.1:0"
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	clustertest.Stop(t, n)
	config.ID = "wrong"
	if _, err := node.Start(wait.Bounded(t), config); !errors.Is(err, node.ErrDataDir) {
		t.Errorf("start with another node's data directory = %v, want ErrDataDir", err)
	}
}

// pausingWriter is a log writer that blocks the node just before it shuts Raft down, until end is
// closed.
type pausingWriter struct {
	io.Writer
	end chan struct{}
}

func (l pausingWriter) Write(b []byte) (int, error) {
	if strings.Contains(string(b), "the node shut down after a failure") {
		<-l.end
	}
	return l.Writer.Write(b)
}

// TestNoWriteWithoutIdentity: if the ID of the cluster cannot be recorded, no write is
// acknowledged, even while Raft is still running.
func TestNoWriteWithoutIdentity(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	dir := datadir.Dir{Path: config.DataDir}
	bootstrapOld(t, config) // so the node learns the ID from the log
	i, err := datadir.OpenIdentityFile(dir.Identity(), node.DefaultID)
	if err == nil {
		err = i.Begin()
	}
	if err != nil {
		t.Fatal(err)
	}
	// A directory in the place of the new file makes the next write fail.
	if err := os.Mkdir(dir.Identity()+".new", 0o750); err != nil {
		t.Fatal(err)
	}
	log := pausingWriter{t.Output(), make(chan struct{})}
	config.Logger = slog.New(slog.NewTextHandler(log, nil))
	n := clustertest.Start(t, config)
	t.Cleanup(func() { close(log.end) })
	wait.Within(t, "the failure", func() struct{} { return <-n.Failed() })
	if err := n.Err(); !errors.Is(err, node.ErrStorage) {
		t.Errorf("the node stopped with %v; want %v", err, node.ErrStorage)
	}
	if revision, err := clustertest.RevisionOf(clustertest.Request(t, clustertest.Connect(t, n.NATSURL()), "kv.put.k", []byte("v"))); err == nil {
		t.Errorf("a write was acknowledged at revision %d, want an error", revision)
	}
}

// intrude connects a node of another cluster to the Raft port of n, with this ID.
func intrude(t *testing.T, n *node.Node, id string) {
	t.Helper()
	other := clustertest.Stranger(t, id)
	defer other.Close()
	if conn, err := other.Dial(raft.ServerAddress(clustertest.ConfigOf(n).Raft), wait.Timeout); err == nil {
		conn.Close()
		t.Errorf("%s accepts %s, which belongs to another cluster", n.ID(), id)
	}
}

// TestOtherClusterCannotStopNodeWithQuorum: a node with a quorum keeps running no matter which
// nodes of another cluster connect to it, even if they use the IDs of its members or its leader.
func TestOtherClusterCannotStopNodeWithQuorum(t *testing.T) {
	t.Parallel()
	goOn := func(t *testing.T, nodes ...*node.Node) {
		t.Helper()
		for _, n := range nodes {
			if err := n.Err(); err != nil {
				t.Errorf("%s stopped: %v", n.ID(), err)
			}
		}
		clustertest.Put(t, clustertest.AwaitLeader(t, nodes), "k", "v")
	}
	t.Run("one node", func(t *testing.T) {
		t.Parallel()
		c := clustertest.Single(t)
		c.Raft = freeport.Address(t)
		n := clustertest.StartReady(t, c)
		clustertest.Put(t, n, "k", "v")
		intrude(t, n, "n2")
		goOn(t, n)
	})
	for size := 3; size <= 5; size += 2 {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			t.Parallel()
			nodes := clustertest.StartCluster(t, size, clustertest.InMemory)
			leader, _ := clustertest.Split(t, nodes)
			clustertest.Put(t, leader, "k", "v")
			for _, n := range nodes { // until then the node belongs to no cluster
				wait.Eventually(t, n.ID()+" knows its cluster", func() bool { return clustertest.Inside(n).Consensus.Auth.Self.Get().Cluster != "" })
			}
			for _, n := range nodes {
				for _, other := range nodes {
					if other != n {
						intrude(t, n, other.ID())
					}
				}
				for i := range size {
					intrude(t, n, fmt.Sprint("x", i))
				}
			}
			goOn(t, nodes...)
		})
	}
}
