package clustertest

import (
	"fmt"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
)

// StartLinked starts a cluster of nodes n1, n2, … whose Raft traffic goes through links, and waits
// for a leader. It returns the links by node id.
func StartLinked(t *testing.T, size int, adjust ...func(*node.Config)) (nodes []*node.Node, links map[string]*faultnet.Link) {
	t.Helper()
	nodes = StartCluster(t, size, append([]func(*node.Config){WithHTTP, func(c *node.Config) {
		if c.ID == "n1" { // a new cluster; all nodes share the map of peers
			links = make(map[string]*faultnet.Link)
			for id, addr := range c.Peers {
				links[id] = faultnet.NewLink(t, addr, faultnet.Recording)
				c.Peers[id] = links[id].Addr()
			}
		}
		c.Raft, c.RaftAdvertise = links[c.ID].To, c.Peers[c.ID] // reachable only through the link
	}}, adjust...)...)
	return nodes, links
}

// Network is a cluster with a faulty link on every connection: Raft between two nodes, routes
// between two NATS servers, and each server's clients.
type Network struct {
	t       *testing.T
	Nodes   []*node.Node
	Raft    map[string]*faultnet.Link // "n1-n2": connections from n1 to n2
	Routes  map[string]*faultnet.Link // "n2-n1": the route that n2 dials to n1
	Clients map[string]*faultnet.Link // clients of a node's NATS server
}

// StartNetwork starts three nodes and waits for a leader. Each node knows the others by the
// addresses of its own links, until the first leader replicates its addresses.
func StartNetwork(t *testing.T, adjust ...func(*node.Config)) *Network {
	t.Helper()
	return startNetwork(t, 3, LinkRaft, adjust)
}

// StartTransparentNetwork is like [StartNetwork], but the nodes do not see the Raft links. Each
// link therefore carries exactly the traffic of its two nodes, including their HTTP requests,
// whichever node is the leader.
func StartTransparentNetwork(t *testing.T, size int, adjust ...func(*node.Config)) *Network {
	t.Helper()
	return startNetwork(t, size, DetourRaft, adjust)
}

// DetourRaft is like [LinkRaft], but the nodes do not see the links. They would otherwise learn the
// real addresses, and bypass the links from then on.
func DetourRaft(t *testing.T, links map[string]*faultnet.Link) func(*node.Config) {
	return func(c *node.Config) {
		Tuning(c).Via = make(map[string]string)
		for id, addr := range c.Peers {
			if id != c.ID {
				k := faultnet.NewLink(t, addr)
				links[c.ID+"-"+id], Tuning(c).Via[addr] = k, k.Addr()
			}
		}
	}
}

func startNetwork(t *testing.T, size int, linkRaft func(*testing.T, map[string]*faultnet.Link) func(*node.Config), adjust []func(*node.Config)) *Network {
	t.Helper()
	w := &Network{
		t:       t,
		Raft:    make(map[string]*faultnet.Link),
		Routes:  make(map[string]*faultnet.Link),
		Clients: make(map[string]*faultnet.Link),
	}
	w.Nodes = StartCluster(t, size, append([]func(*node.Config){LinkRoutes(t, w.Routes), linkRaft(t, w.Raft), func(c *node.Config) {
		// Long enough to survive pauses on a busy host, but short enough for quick elections.
		c.ElectionTimeout = 1500 * time.Millisecond
		// The default, so that the NATS servers notice a partition as soon as in production.
		Tuning(c).RoutePing = 0
		// Each node sees the others at different addresses, so none may report its own to the
		// leader.
		Tuning(c).ChangeTimeout = time.Nanosecond
	}}, adjust...)...)
	for _, n := range w.Nodes {
		w.Clients[n.ID()] = faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	}
	return w
}

// Hop is a link as one of its two ends sees it.
type Hop struct {
	*faultnet.Link
	Dialled bool // this end dialed the connection
}

// Path is all links between two ends, as the first end sees them.
type Path []Hop

// RaftPath returns the path for Raft between two nodes.
func (w *Network) RaftPath(from, to *node.Node) Path {
	return Path{{w.Raft[from.ID()+"-"+to.ID()], true}, {w.Raft[to.ID()+"-"+from.ID()], false}}
}

// Apart returns the Raft path between a node and all the others.
func (w *Network) Apart(from *node.Node) (p Path) {
	for _, n := range w.Nodes {
		if n != from {
			p = append(p, w.RaftPath(from, n)...)
		}
	}
	return p
}

// RoutePath returns the path between two nodes' NATS servers.
func (w *Network) RoutePath(from, to *node.Node) Path {
	if k := w.Routes[from.ID()+"-"+to.ID()]; k != nil {
		return Path{{k, true}}
	}
	return Path{{w.Routes[to.ID()+"-"+from.ID()], false}}
}

// ClientPath returns the path between a node's NATS server and its clients.
func (w *Network) ClientPath(n *node.Node) Path { return Path{{w.Clients[n.ID()], false}} }

// Hold stalls what the first end sends (there), and what it receives (back).
func (p Path) Hold(there, back bool) {
	for _, h := range p {
		if h.Dialled {
			h.Link.Hold(there, back)
		} else {
			h.Link.Hold(back, there)
		}
	}
}

func (p Path) Each(do func(*faultnet.Link)) {
	for _, h := range p {
		do(h.Link)
	}
}

func (p Path) Heal() { p.Each((*faultnet.Link).Heal) }

// Nowhere is an address without a server. NATS servers advertise it for routes, so that they can
// reach each other only through the links.
const Nowhere = "127.0.0.1:1"

// LinkRaft makes each node of a cluster reach the others through its own links. It adds the links
// to the map, as "n1-n2" for the connections that n1 dials to n2.
func LinkRaft(t *testing.T, links map[string]*faultnet.Link) func(*node.Config) {
	return func(c *node.Config) {
		if c.ID == "n1" { // a new cluster
			clear(links)
		}
		own := map[string]string{c.ID: c.Raft}
		for id, addr := range c.Peers {
			if id != c.ID {
				k := faultnet.NewLink(t, addr)
				links[c.ID+"-"+id], own[id] = k, k.Addr()
			}
		}
		c.Peers = own
	}
}

// LinkRoutes makes a cluster's NATS servers connect through links. It adds the links to the map, as
// "n2-n1" for the route that n2 dials to n1.
func LinkRoutes(t *testing.T, links map[string]*faultnet.Link) func(*node.Config) {
	return func(c *node.Config) {
		var own int
		fmt.Sscanf(c.ID, "n%d", &own)
		if own == 1 { // a new cluster
			clear(links)
		}
		all := c.JoinRoutes
		c.JoinRoutes, Tuning(c).RoutesAdvertise = nil, Nowhere
		for other := 1; other < own; other++ {
			name := fmt.Sprintf("n%d-n%d", own, other)
			links[name] = faultnet.NewLink(t, all[other-1])
			c.JoinRoutes = append(c.JoinRoutes, links[name].Addr())
		}
	}
}

// LinkConn connects through a link, and ignores discovered servers.
func LinkConn(t *testing.T, k *faultnet.Link) *natsgo.Conn {
	t.Helper()
	return Connect(t, k.URL(), append(nats.ClientConn(), natsgo.IgnoreDiscoveredServers())...)
}
