package degraded_test

import (
	"flag"
	"log/slog"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

var (
	electionTimeout = flag.Duration("degraded.election", 2*time.Second, "election timeout; the default keeps the leader on a busy host")
	beaconPeriod    = flag.Duration("degraded.beacons", 0, "beacon period of all nodes; 0 for the default")
)

// layout is the shape of a cluster.
type layout struct {
	size     int
	external bool // each node reaches one NATS server at two addresses, which stand for two servers
}

// cluster is nodes with faulty links. The roles are those before the fault.
type cluster struct {
	*clustertest.Network
	layout
	t                       *testing.T
	leader, follower, other *node.Node
	logs                    map[string]*clustertest.Log
	natsURL                 string                      // of external NATS, for clients
	natsLinks               map[string][]*faultnet.Link // from each node to external NATS
}

func startCluster(t *testing.T, adjust ...func(*node.Config)) *cluster {
	return layout{size: 3}.start(t, adjust...)
}

// starting limits how many clusters start at a time. On a busy host, the handshakes of twenty
// clusters delay each other beyond their timeouts, and none gets a leader. The slower the starts
// are, the fewer clusters also run side by side.
var starting = make(chan struct{}, 2)

func (l layout) start(t *testing.T, adjust ...func(*node.Config)) *cluster {
	starting <- struct{}{}
	defer func() { <-starting }()
	c := &cluster{layout: l, t: t, logs: make(map[string]*clustertest.Log), natsLinks: make(map[string][]*faultnet.Link)}
	var natsAddress string
	if l.external {
		server := clustertest.ExternalBroker(t)
		c.natsURL, natsAddress = server.ConnectedUrl(), server.ConnectedAddr()
	}
	c.Network = clustertest.StartTransparentNetwork(t, l.size, clustertest.WithHTTP, func(config *node.Config) {
		config.ElectionTimeout, config.BeaconPeriod = *electionTimeout, *beaconPeriod
		c.logs[config.ID] = new(clustertest.Log)
		config.Logger = slog.New(slog.NewMultiHandler(config.Logger.Handler(), slog.NewTextHandler(c.logs[config.ID], nil)))
		if l.external {
			a, b := faultnet.NewLink(t, natsAddress), faultnet.NewLink(t, natsAddress)
			c.natsLinks[config.ID] = []*faultnet.Link{a, b}
			config.NATS, config.Routes, config.JoinRoutes, config.NATSURL = "", "", nil, a.URL()+","+b.URL()
		}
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
	for _, n := range c.from(to)[1:] {
		path = append(path, clustertest.Hop{Link: c.Raft[n.ID()+"-"+to.ID()]})
	}
	return path
}

// routes returns the paths from a node's NATS server to those of the others.
func (c *cluster) routes(from *node.Node) (path clustertest.Path) {
	for _, n := range c.from(from)[1:] {
		path = append(path, c.RoutePath(from, n)...)
	}
	return path
}

// linkOf returns the link that a connection uses.
func linkOf(conn *natsgo.Conn, links []*faultnet.Link) (path clustertest.Path) {
	for _, k := range links {
		if k.Addr() == conn.ConnectedAddr() {
			path = append(path, clustertest.Hop{Link: k})
		}
	}
	return path
}

// awaitProblem waits until /readyz, the status and the log of a node all mention part. It keeps
// writing, because a slow disk shows only while there is something to store.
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
	store.SlowDown(health.Tolerance(*electionTimeout) + time.Second)
	return func() { store.SlowDown(0) }
}

func loseNATS(c *cluster, n *node.Node) (repair func()) {
	links := c.natsLinks[n.ID()]
	return hold(clustertest.Path{{Link: links[0]}, {Link: links[1]}})
}

// hold makes paths drop everything in both directions.
func hold(paths ...clustertest.Path) (repair func()) {
	all := slices.Concat(paths...)
	all.Hold(true, true)
	return all.Heal
}
