package members_test

import (
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// acceptsRaft reports whether a node's Raft port accepts connections.
func acceptsRaft(n *node.Node) bool {
	select {
	case <-clustertest.Inside(n).Consensus.Port.Raft.Opened:
		return true
	default:
		return false
	}
}

// TestBootstrapWaitsForAllInitialMembers: initial members may start at any time. Until all are
// running, none participates, and each reports which ones are missing.
func TestBootstrapWaitsForAllInitialMembers(t *testing.T) {
	t.Parallel()
	configs := clustertest.BootstrapConfigs(t, 3)
	first := clustertest.Start(t, configs[0])
	wait.Eventually(t, "the node waits for n2 and n3", func() bool { return strings.Contains(clustertest.Inside(first).Unready(), "not reached yet: n2, n3") })
	second := clustertest.Start(t, configs[1])
	for _, n := range []*node.Node{first, second} {
		wait.Eventually(t, "the node waits for n3", func() bool { return strings.Contains(clustertest.Inside(n).Unready(), "not reached yet: n3 ") })
		if acceptsRaft(n) || len(n.Members()) > 0 {
			t.Errorf("%s already participates in Raft, with the members %v", n.ID(), n.Members())
		}
	}
	nodes := []*node.Node{first, second, clustertest.Start(t, configs[2])}
	clustertest.Put(t, clustertest.AwaitLeader(t, nodes), "k", "v")
	for _, n := range nodes {
		clustertest.WaitReady(t, n)
		if got := clustertest.Inside(n).Consensus.Auth.Self.InitialMembers(); len(got) != 3 ||
			!maps.Equal(got, clustertest.Inside(first).Consensus.Auth.Self.InitialMembers()) ||
			clustertest.Inside(n).Members.ClusterID() != datadir.DeriveClusterID(got) {
			t.Errorf("%s bootstrapped cluster %s, want the ID derived from %v", n.ID(), clustertest.Inside(n).Members.ClusterID(), got)
		}
	}
}

// TestBootstrapReportsWrongAddress: one initial member has a wrong address for another. Every node
// names the node to check.
func TestBootstrapReportsWrongAddress(t *testing.T) {
	t.Parallel()
	configs := clustertest.BootstrapConfigs(t, 3)
	configs[0].Peers = maps.Clone(configs[0].Peers)
	configs[0].Peers["n3"] = freeport.Address(t)
	nodes := []*node.Node{clustertest.Start(t, configs[0]), clustertest.Start(t, configs[1]), clustertest.Start(t, configs[2])}
	for i, reason := range []string{"not reached yet: n3 ", "; still waiting for: n1; ", "; still waiting for: n1; "} {
		wait.Eventually(t, nodes[i].ID()+" says why it waits", func() bool { return strings.Contains(clustertest.Inside(nodes[i]).Unready(), reason) })
	}
}

// TestDuplicateInitialMemberStops: an initial member is started a second time, with a different
// directory and port. The second process stops, because the other initial members know only the
// first.
func TestDuplicateInitialMemberStops(t *testing.T) {
	t.Parallel()
	c := clustertest.BootstrapConfigs(t, 2)[0]
	first := clustertest.Start(t, c)
	c.Raft, c.DataDir = freeport.Address(t), t.TempDir()
	second := clustertest.Start(t, c)
	wait.Within(t, "the second process stops", func() struct{} { return <-second.Failed() })
	errstest.OneLine(t, second.Err(), node.ErrSameID, "n1", clustertest.ConfigOf(first).Raft)
	if err := first.Err(); err != nil {
		t.Errorf("the first process also stopped: %v", err)
	}
}

// TestInterruptedBootstrapResumes: a node is killed while bootstrapping. It has not voted yet, so
// it finishes the bootstrap at its next start.
func TestInterruptedBootstrapResumes(t *testing.T) {
	t.Parallel()
	store := func(set func(*datadir.Dir) error) func(*datadir.Dir) error {
		return func(dir *datadir.Dir) error {
			log, err := wal.Open(dir.Raft())
			if err != nil {
				return err
			}
			return errors.Join(log.SetUint64([]byte(raftstore.CurrentTerm), 1), log.Close(), set(dir))
		}
	}
	nothing := func(*datadir.Dir) error { return nil }
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name string
		cut  func(dir *datadir.Dir) error
	}{
		{"with nothing stored", nothing},
		{"before there is room for entries", func(dir *datadir.Dir) error {
			log, err := wal.Open(dir.Raft())
			if err != nil {
				return err
			}
			segment := filepath.Join(dir.Path, filepath.FromSlash(clustertest.SegmentFile))
			return errors.Join(log.Close(), os.Truncate(segment, 0))
		}},
		{"before the first entry", store(nothing)},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			for _, size := range []int{1, 3} {
				configs := clustertest.BootstrapConfigs(t, size)
				initial := make(map[string]string)
				for _, config := range configs {
					i, err := datadir.OpenIdentityFile(filepath.Join(config.DataDir, "identity"), config.ID)
					if err != nil {
						t.Fatal(err)
					}
					initial[config.ID] = i.Get().Directory
				}
				cut := configs[0] // the other initial members have recorded nothing yet
				dir, err := datadir.Open(cut.DataDir, false)
				if err != nil {
					t.Fatal(err)
				}
				i, err := datadir.OpenIdentityFile(dir.Identity(), cut.ID)
				if err := errors.Join(err, i.RecordBootstrap(initial), c.cut(dir), dir.Close()); err != nil {
					t.Fatal(err)
				}
				var nodes []*node.Node
				for _, config := range configs {
					// The interrupted node stands for election before the others participate, and
					// again after this timeout.
					config.ElectionTimeout = time.Second
					nodes = append(nodes, clustertest.Start(t, config))
				}
				wait.Eventually(t, "a write can be read back", func() bool { // on a slow disk the leader may change
					leader := clustertest.AwaitLeader(t, nodes)
					revision, putErr := leader.Put(wait.Bounded(t), "k", []byte("v"))
					e, getErr := leader.Get(wait.Bounded(t), "k")
					return putErr == nil && getErr == nil && e.Revision == revision && string(e.Value) == "v"
				})
				for _, n := range nodes {
					clustertest.WaitReady(t, n)
				}
			}
		})
	}
}

// TestWipedInitialMemberStaysOut: an initial member that lost its disk starts with its usual
// configuration. It stays out of the cluster and reports what to do. If it voted, a node without
// the latest entries could become the leader, and an acknowledged write would be lost.
func TestWipedInitialMemberStaysOut(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	emptied, lags := others[0], others[1]
	clustertest.Put(t, leader, "k", "old")
	clustertest.Stop(t, lags)
	revision := clustertest.Put(t, leader, "k", "new")
	clustertest.Stop(t, emptied)
	clustertest.Stop(t, leader)

	config := clustertest.ConfigOf(emptied)
	config.DataDir = t.TempDir()
	emptied, lags = clustertest.Start(t, config), clustertest.Start(t, clustertest.ConfigOf(lags))
	wait.Eventually(t, "the node reports why it is waiting", func() bool {
		why := clustertest.Inside(emptied).Unready()
		return strings.Contains(why, lags.ID()+" already belongs to a cluster") && strings.Contains(why, "watchcast remove "+emptied.ID())
	})
	if acceptsRaft(emptied) {
		t.Error("the emptied node accepts Raft connections")
	}
	leader = clustertest.Start(t, clustertest.ConfigOf(leader))
	clustertest.WantValue(t, clustertest.AwaitLeader(t, []*node.Node{leader, lags}), "k", "new", revision)
	if clustertest.Inside(emptied).Unready() == "" || len(emptied.Members()) > 0 {
		t.Errorf("the emptied node is ready or has members: %v", emptied.Members())
	}
}

// TestNodeOutsideClusterRejectsRequests: a node that belongs to no cluster, because it lost its
// disk or the other initial members are down, rejects HTTP requests instead of waiting for a
// leader, so that clients can try another node. The application that embeds it may still wait.
func TestNodeOutsideClusterRejectsRequests(t *testing.T) {
	t.Parallel()
	emptied := func(t *testing.T) node.Config {
		_, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
		clustertest.Stop(t, others[0])
		c := clustertest.ConfigOf(others[0])
		c.DataDir = t.TempDir()
		return c
	}
	alone := func(t *testing.T) node.Config {
		c := clustertest.BootstrapConfigs(t, 3)[0]
		clustertest.WithHTTP(&c)
		clustertest.Tuning(&c).ChangeTimeout = time.Second
		return c
	}
	for why, config := range map[string]func(*testing.T) node.Config{
		"data directory is empty": emptied, "not reached yet: n2, n3": alone,
	} {
		t.Run(why, func(t *testing.T) {
			t.Parallel()
			n := clustertest.Start(t, config(t))
			waiting, cancel := context.WithCancel(wait.Bounded(t))
			ready := make(chan error, 1)
			go func() { ready <- n.WaitReady(waiting) }()
			for _, c := range [][2]string{{"GET", "/v1/watch?match=k"}, {"PUT", "/v1/kv/k"}, {"GET", "/v1/kv/k"}, {"GET", "/v1/kv?match=%3E"},
				{"GET", "/v1/kv/k?stale"}, {"GET", "/v1/backup"}, {"DELETE", "/v1/members/" + n.ID()}} {
				wantUnavailable(t, n, c[0], c[1], why)
			}
			select {
			case err := <-ready:
				t.Errorf("WaitReady: %v", err)
			default:
			}
			cancel()
			if err := wait.Within(t, "WaitReady", func() error { return <-ready }); !errors.Is(err, node.ErrNoLeader) {
				t.Errorf("WaitReady: %v; want %v", err, node.ErrNoLeader)
			}
		})
	}
}

// TestStartFailsWithoutRaftLog: a data directory that may have voted does not start without its
// Raft log, with or without a snapshot. It is not changed, and starts again when the log is back.
func TestStartFailsWithoutRaftLog(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"with a snapshot", "with a snapshot alone", "without one"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.Single(t)
			n := clustertest.StartReady(t, config)
			revision := clustertest.Put(t, n, "k", "v")
			if name != "without one" {
				clustertest.TakeSnapshot(t, n)
			}
			clustertest.Stop(t, n)
			if name == "with a snapshot alone" {
				if err := os.Remove(clustertest.Inside(n).Dir.Identity()); err != nil {
					t.Fatal(err)
				}
			}
			raft, elsewhere := filepath.Join(config.DataDir, "raft"), filepath.Join(t.TempDir(), "raft")
			if err := os.Rename(raft, elsewhere); err != nil {
				t.Fatal(err)
			}
			for range 2 {
				_, err := node.Start(wait.Bounded(t), config)
				errstest.OneLine(t, err, node.ErrCorrupt, raft, "is missing", "watchcast backup --data", "new directory")
			}
			if name != "without one" {
				if info, err := node.BackupDir(wait.Bounded(t), config.DataDir, t.TempDir(), io.Discard); !errors.Is(err, node.ErrCorrupt) || info.Revision == 0 {
					t.Errorf("backup = %+v, %v; want the remaining snapshot, reported as incomplete", info, err)
				}
			}
			if err := errors.Join(os.Remove(raft), os.Rename(elsewhere, raft)); err != nil { // the new directory is empty
				t.Fatal(err)
			}
			clustertest.WantValue(t, clustertest.StartReady(t, config), "k", "v", revision)
		})
	}
}

// TestFormerInitialMembersDoNotBootstrapAgain: all initial members have left a running cluster.
// Restarted with empty data directories, they do not bootstrap a second cluster on the same NATS
// servers, where both would reply to requests. The same holds for a single node.
func TestFormerInitialMembersDoNotBootstrapAgain(t *testing.T) {
	t.Parallel()
	first := clustertest.StartCluster(t, 1, clustertest.WithHTTP)[0]
	config := clustertest.JoinConfig(t, first, "n2")
	successor := clustertest.Join(t, config)
	clustertest.AwaitMember(t, first, "n2", true)
	revision := clustertest.Put(t, first, "k", "v")
	if err := first.Leave(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, first)
	clustertest.WaitReady(t, successor)

	again := clustertest.ConfigOf(first)
	for _, again.Peers = range []map[string]string{again.Peers, nil} {
		n := startListening(t, again)
		wait.Receive(t, "the node stops", n.Failed())
		errstest.OneLine(t, n.Err(), node.ErrListen, "led by n2", "--join")
		clustertest.Stop(t, n)
	}
	clustertest.WantValue(t, successor, "k", "v", revision)
}

// TestEmptyNodeServesNoStaleReads: a node is connected to its cluster but has no data, perhaps
// because a disk is not mounted. It must not reply to stale reads from other nodes' clients, which
// would conclude that the keys do not exist.
func TestEmptyNodeServesNoStaleReads(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	clustertest.Put(t, leader, "k", "1")
	wait.Eventually(t, "the other follower receives the key", func() bool { _, err := others[1].Get(wait.Bounded(t), "k", node.Stale(0)); return err == nil })
	clustertest.Stop(t, others[0])
	config := clustertest.ConfigOf(others[0])
	config.DataDir = t.TempDir()
	emptied := clustertest.Start(t, config)
	wait.Eventually(t, "the NATS servers are connected, and the node is waiting", func() bool {
		return clustertest.Inside(leader).Broker.Routes()[emptied.ID()] != 0 && strings.Contains(clustertest.Inside(emptied).Unready(), "this data directory is empty")
	})
	c := clustertest.ClientOn(t, clustertest.Connect(t, leader.NATSURL(), nats.ClientConn()...))
	for range 50 { // any node may reply
		if _, err := c.Get(wait.Bounded(t), "k", nats.StaleRead(0)); err != nil {
			t.Fatal(err)
		}
	}
	soon, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if _, err := emptied.Get(soon, "k", node.Stale(0)); !errors.Is(err, node.ErrBehind) {
		t.Errorf("the node itself returned %v; want %v", err, node.ErrBehind)
	}
}
