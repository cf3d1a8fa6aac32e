package degraded_test

import (
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/health"
)

const electionTimeout = 2 * time.Second // keeps the leader on a busy host

// fault is a row of the table. inject breaks one node, and returns it with the function that repairs it.
type fault struct {
	name    string
	problem string // what the broken node must report
	inject  func(c *cluster) (broken *node.Node, repair func())
}

var faults = []fault{
	{"the leader's disk hangs", "disk", func(c *cluster) (*node.Node, func()) {
		return c.leader, hangDisk(c.leader)
	}},
	{"the leader's disk hangs during a membership change", "disk", func(c *cluster) (*node.Node, func()) {
		resume := hangDisk(c.leader)
		var change sync.WaitGroup // unlike a put, it blocks Raft's main loop
		change.Go(func() { _ = c.leader.Demote(wait.Bounded(c.t), c.other.ID()) })
		wait.Eventually(c.t, "the change reaches the disk", func() bool {
			return clustertest.Inside(c.leader).Consensus.Store.Activity().Writing > 0
		})
		return c.leader, func() { resume(); change.Wait() }
	}},
	{"the leader's disk is slow", "disk", func(c *cluster) (*node.Node, func()) {
		return c.leader, slowDisk(c.leader)
	}},
	{"a follower's disk hangs", "disk", func(c *cluster) (*node.Node, func()) {
		return c.follower, hangDisk(c.follower)
	}},
	{"a follower's disk is slow", "disk", func(c *cluster) (*node.Node, func()) {
		return c.follower, slowDisk(c.follower)
	}},
	{"the link between the leader and a follower is down", "does not hear from it", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.RaftPath(c.leader, c.follower), c.RoutePath(c.leader, c.follower))
	}},
	{"only Raft between the leader and a follower is down", "does not hear from it", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.RaftPath(c.leader, c.follower))
	}},
	{"only the route between the leader and a follower is down", "no route", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.RoutePath(c.leader, c.follower))
	}},
	{"the leader's route port is blocked", "no route", func(c *cluster) (*node.Node, func()) {
		return c.leader, hold(c.RoutePath(c.leader, c.follower), c.RoutePath(c.leader, c.other))
	}},
	{"the leader's Raft port is blocked", "Raft port", func(c *cluster) (*node.Node, func()) {
		return c.leader, hold(c.inbound(c.leader))
	}},
	{"a follower is partitioned", "no leader", func(c *cluster) (*node.Node, func()) {
		return c.follower, hold(c.Apart(c.follower), c.RoutePath(c.follower, c.leader), c.RoutePath(c.follower, c.other))
	}},
	{"a distant follower loses the leader", "no leader", func(c *cluster) (*node.Node, func()) {
		path := c.Apart(c.follower)
		path.Each(func(k *faultnet.Link) { k.Delay(120*time.Millisecond, 120*time.Millisecond) })
		path.Hold(true, true)
		return c.follower, func() { path.Hold(false, false) } // the distance stays
	}},
}

// TestHalfBrokenNode: whatever is wrong with one node, every kind of writer succeeds again, every kind of consumer is
// current or says that it is stale, and the node reports the broken part. After the repair it serves again.
func TestHalfBrokenNode(t *testing.T) {
	t.Parallel()
	var rows longtest.Subtests
	defer rows.Wait()
	for _, f := range faults {
		rows.Run(t, f.name, func(t *testing.T) {
			c := startCluster(t)
			clients := c.openClients()
			c.await(clients, "is current", isCurrent)

			c.findRoles()
			broken, repair := f.inject(c)
			repair = sync.OnceFunc(repair)
			defer repair() // a node cannot close while its disk hangs
			c.write()
			c.awaitProblem(broken, f.problem)
			c.await(clients, "is current or stale", isHonest)
			c.await([]client{newcomer(c, broken)}, "is current", isCurrent)

			repair()
			c.await(clients, "is current again", isCurrent)
			for _, n := range c.Nodes {
				wait.Eventually(t, n.ID()+" is ready again", func() bool { return clustertest.Inside(n).Unready() == "" })
			}
		})
	}
}

// TestSlowDisksCauseNoElection: if all disks are slow together, the leader reports its disk, but stays in office.
func TestSlowDisksCauseNoElection(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	for _, n := range c.Nodes {
		defer slowDisk(n)()
	}
	wait.Eventually(t, "the leader's log mentions its disk", func() bool {
		clustertest.PutAtLeader(t, c.Nodes, key, "v")
		return len(c.logs[c.leader.ID()].Lines("disk is slow or hangs: a write")) > 0
	})
	for id, log := range c.logs {
		if lines := log.Lines("stepping down, because"); len(lines) > 0 {
			t.Errorf("%s stepped down: %s", id, lines[0])
		}
	}
}

// TestLogOnTheHungDisk: the leader also steps down if its log blocks along with its disk.
func TestLogOnTheHungDisk(t *testing.T) {
	t.Parallel()
	files := make(map[string]*blockingFile)
	c := startCluster(t, func(config *node.Config) {
		files[config.ID] = new(blockingFile)
		config.Logger = slog.New(slog.NewTextHandler(files[config.ID], nil))
	})
	files[c.leader.ID()].Lock()
	defer files[c.leader.ID()].Unlock()
	defer hangDisk(c.leader)()
	c.write()
	wait.Eventually(t, "the former leader is stale", func() bool { return clustertest.Inside(c.leader).Verdict().Stale })
}

// blockingFile discards what is written, and blocks while it is locked.
type blockingFile struct{ sync.RWMutex }

func (f *blockingFile) Write(b []byte) (int, error) {
	f.RLock()
	defer f.RUnlock()
	return len(b), nil
}

// TestLeaderLosesExternalNATS: the leader's link to external NATS goes silent, and another node takes over.
func TestLeaderLosesExternalNATS(t *testing.T) {
	t.Parallel()
	conn := clustertest.ExternalBroker(t)
	links := make(map[string]*faultnet.Link)
	var nodes []*node.Node
	wait.Eventually(t, "the cluster's ports are free", func() bool {
		nodes = clustertest.TryStartCluster(t, 3, func(c *node.Config) {
			links[c.ID] = faultnet.NewLink(t, conn.ConnectedAddr())
			c.NATS, c.Routes, c.JoinRoutes, c.NATSURL, c.ElectionTimeout = "", "", nil, links[c.ID].URL(), electionTimeout
		})
		return nodes != nil
	})
	leader := clustertest.AwaitLeader(t, nodes)
	defer hold(clustertest.Path{{Link: links[leader.ID()]}})()
	wait.Eventually(t, "the leader reports the silent server", func() bool {
		return strings.Contains(leader.Status().Problem, "does not respond")
	})
	writer := clustertest.ClientOn(t, conn)
	if _, err := writer.Put(wait.Bounded(t), key, nil); err != nil {
		t.Errorf("Put over NATS: %v", err)
	}
}

// TestSingleNodeReportsItsDisk: a single node has no successor, so it only reports that its disk hangs.
func TestSingleNodeReportsItsDisk(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	resume := sync.OnceFunc(hangDisk(n))
	defer resume()
	result := make(chan error, 1)
	go func() {
		_, err := n.Put(t.Context(), "k", nil)
		result <- err
	}()
	wait.Eventually(t, "/readyz and the metrics report the disk", func() bool {
		response, body := clustertest.Fetch(t, http.MethodGet, n.HTTPURL()+"/readyz")
		return response.StatusCode == http.StatusServiceUnavailable && strings.Contains(body, "disk") &&
			clustertest.Metric(t, n, `watchcast_log_write_pending_seconds\S*`) > 1
	})
	resume()
	if err := wait.Within(t, "the put", func() error { return <-result }); err != nil {
		t.Errorf("Put after the disk has resumed: %v", err)
	}
	wait.Eventually(t, "the node is ready again", func() bool { return clustertest.Inside(n).Unready() == "" })
}

// TestMembersListTheProblem: the leader knows which member is unhealthy, and why.
func TestMembersListTheProblem(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	defer hangDisk(c.follower)()
	c.write()
	wait.Eventually(t, "the leader lists the follower's disk", func() bool {
		return slices.ContainsFunc(clustertest.AwaitLeader(t, c.Nodes).Members(), func(m node.Member) bool {
			return m.ID == c.follower.ID() && strings.Contains(m.Problem, "disk")
		})
	})
	wait.Eventually(t, "the follower's metrics report it as stale", func() bool {
		return clustertest.Metric(t, c.follower, `watchcast_stale\S*`) == 1
	})
}

// TestRequestsLeaveABrokenNode: a node that has lost the leader rejects HTTP writes instead of waiting for one, because
// it knows that another node is serving. Stale reads still work.
func TestRequestsLeaveABrokenNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t)
	if _, err := c.follower.Get(wait.Bounded(t), key, node.Stale(c.write())); err != nil {
		t.Fatal(err)
	}
	defer hold(c.RaftPath(c.leader, c.follower))()
	url := c.follower.HTTPURL() + "/v1/kv/" + key
	wait.Eventually(t, "a put is sent to another node", func() bool {
		r := clustertest.Do(t, http.MethodPut, url, "v")
		return r.Code == http.StatusServiceUnavailable && strings.Contains(r.Body, "use another node")
	})
	if r := clustertest.Do(t, http.MethodGet, url+"?stale", ""); r.Code != http.StatusOK {
		t.Errorf("a stale read returned %d %s; want 200", r.Code, r.Body)
	}
}

// TestDistantNodesNameTheSetting: nodes that are too far apart for the election timeout log the flag to raise.
func TestDistantNodesNameTheSetting(t *testing.T) {
	t.Parallel()
	const timeout = 500 * time.Millisecond
	c := startCluster(t, func(c *node.Config) { c.ElectionTimeout = timeout })
	c.Apart(c.follower).Each(func(k *faultnet.Link) { k.Delay(timeout*3/10, timeout*3/10) })
	wait.Eventually(t, "the log names the flag and the round trip", func() bool {
		lines := c.logs[c.follower.ID()].Lines("--election-timeout on every node")
		return len(lines) > 0 && strings.Contains(lines[0], "round_trip=")
	})
}

// cluster is three nodes with faulty links. The roles are those before the fault.
type cluster struct {
	*clustertest.Network
	t                       *testing.T
	leader, follower, other *node.Node
	logs                    map[string]*clustertest.Log
}

func startCluster(t *testing.T, adjust ...func(*node.Config)) *cluster {
	c := &cluster{t: t, logs: make(map[string]*clustertest.Log)}
	c.Network = clustertest.StartTransparentNetwork(t, clustertest.WithHTTP, func(config *node.Config) {
		config.ElectionTimeout = electionTimeout
		c.logs[config.ID] = new(clustertest.Log)
		config.Logger = slog.New(slog.NewMultiHandler(config.Logger.Handler(), slog.NewTextHandler(c.logs[config.ID], nil)))
		for _, f := range adjust {
			f(config)
		}
	})
	for _, n := range c.Nodes {
		wait.Eventually(t, n.ID()+" has found itself healthy", func() bool { return clustertest.Inside(n).Verdict().Serving })
	}
	c.findRoles()
	return c
}

func (c *cluster) findRoles() {
	leader, others := clustertest.Split(c.t, c.Nodes)
	c.leader, c.follower, c.other = leader, others[0], others[1]
}

// inbound returns the links on which the other nodes dial a node's Raft port.
func (c *cluster) inbound(to *node.Node) clustertest.Path {
	var path clustertest.Path
	for _, n := range c.Nodes {
		if n != to {
			path = append(path, clustertest.Hop{Link: c.Raft[n.ID()+"-"+to.ID()]})
		}
	}
	return path
}

// awaitProblem waits until /readyz, the status and the log of a node all mention part. It keeps writing, because a slow
// disk shows only while there is something to store.
func (c *cluster) awaitProblem(n *node.Node, part string) {
	wait.Eventually(c.t, n.ID()+" reports "+part, func() bool {
		c.write()
		if !strings.Contains(n.Status().Problem, part) {
			return false
		}
		response, body := clustertest.Fetch(c.t, http.MethodGet, n.HTTPURL()+"/readyz")
		logged := slices.ContainsFunc(c.logs[n.ID()].Lines("unhealthy"), func(line string) bool { return strings.Contains(line, part) })
		return response.StatusCode == http.StatusServiceUnavailable && strings.Contains(body, part) && logged
	})
}

func hangDisk(n *node.Node) (resume func()) {
	disk := clustertest.Inside(n).Consensus.Store.Writing()
	disk.Lock()
	return disk.Unlock
}

func slowDisk(n *node.Node) (repair func()) {
	store := clustertest.Inside(n).Consensus.Store
	store.SlowDown(health.Tolerance(electionTimeout) + time.Second)
	return func() { store.SlowDown(0) }
}

// hold makes paths drop everything in both directions.
func hold(paths ...clustertest.Path) (repair func()) {
	all := slices.Concat(paths...)
	all.Hold(true, true)
	return all.Heal
}
