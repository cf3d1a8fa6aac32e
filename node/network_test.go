package node

import (
	"strings"
	"testing"
	"time"
)

// network is a cluster of three nodes with a link for each connection: for Raft between two nodes,
// between two brokers, and between a broker and its clients.
type network struct {
	t       *testing.T
	nodes   []*Node
	raft    map[string]*link // "n1-n2": connections from n1 to n2
	routes  map[string]*link // "n2-n1": the route that n2 dials to n1
	clients map[string]*link // clients of a node's broker
}

func newNetwork(t *testing.T, adjust ...func(*Config)) *network {
	t.Helper()
	w := &network{t: t, raft: make(map[string]*link), routes: make(map[string]*link), clients: make(map[string]*link)}
	w.nodes = clusterOf(t, 3, append([]func(*Config){linkRoutes(t, w.routes), func(c *Config) {
		if c.ID == "n1" { // a new cluster
			clear(w.raft)
		}
		// Each node reaches the others through its own links.
		own := map[string]string{c.ID: c.Raft}
		for id, addr := range c.Peers {
			if id != c.ID {
				k := newLink(t, addr)
				w.raft[c.ID+"-"+id], own[id] = k, k.addr()
			}
		}
		c.Peers = own
		// Long enough for pauses of the machine, short enough for quick elections.
		c.ElectionTimeout = 1500 * time.Millisecond
		// The nodes cannot agree on one address for each, so none may tell the leader its own.
		c.tuning.ChangeTimeout = time.Nanosecond
	}}, adjust...)...)
	for _, n := range w.nodes {
		w.clients[n.ID()] = newLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	}
	return w
}

// hop is a link as one of its two ends sees it.
type hop struct {
	*link
	dialled bool // this end has dialled, not the other one
}

// path is all links between two ends, as the first end sees them.
type path []hop

// raftPath returns the path for Raft between two nodes.
func (w *network) raftPath(from, to *Node) path {
	return path{{w.raft[from.ID()+"-"+to.ID()], true}, {w.raft[to.ID()+"-"+from.ID()], false}}
}

// apart returns the path for Raft between a node and all others.
func (w *network) apart(from *Node) (p path) {
	for _, n := range w.nodes {
		if n != from {
			p = append(p, w.raftPath(from, n)...)
		}
	}
	return p
}

// routePath returns the path between the brokers of two nodes.
func (w *network) routePath(from, to *Node) path {
	if k := w.routes[from.ID()+"-"+to.ID()]; k != nil {
		return path{{k, true}}
	}
	return path{{w.routes[to.ID()+"-"+from.ID()], false}}
}

// clientPath returns the path between a node's broker and its clients.
func (w *network) clientPath(n *Node) path { return path{{w.clients[n.ID()], false}} }

// hold holds what the first end sends (there), and what it receives (back).
func (p path) hold(there, back bool) {
	for _, h := range p {
		if h.dialled {
			h.link.hold(there, back)
		} else {
			h.link.hold(back, there)
		}
	}
}

func (p path) each(do func(*link)) {
	for _, h := range p {
		do(h.link)
	}
}

func (p path) heal() { p.each((*link).heal) }
