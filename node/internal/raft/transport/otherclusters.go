package transport

import (
	"fmt"
	"maps"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// Describe returns this node as its peers see it, without its address.
func (a *PeerAuth) Describe() Process {
	self := Process{Identity: a.Self.Get(), Run: a.Run}
	if c := a.cluster.Load(); c != nil {
		self.Standing = &Standing{Restores: c.Restores(), HasLeader: c.Leader() != ""}
		if a.Tenure != nil {
			self.Standing.Tenure = a.Tenure()
		}
		for _, s := range c.Members() {
			if s.Suffrage == raft.Voter {
				self.Standing.Voters = append(self.Standing.Voters, string(s.ID))
			}
		}
	}
	return self
}

// Meet decides what a peer means for this node, and acts on it. If the peer belongs to another
// cluster, it may stop this node. It returns true if the decision depends on an election in that
// cluster.
func (a *PeerAuth) Meet(peer Process, contact Contact) (undecided bool) {
	e := encounter{self: a.Describe(), peer: peer, contact: contact}
	for _, s := range a.members() {
		e.members = append(e.members, string(s.ID))
	}
	a.mu.Lock() // until the verdict is noted, so that concurrent encounters see each other
	defer a.mu.Unlock()
	e.foreign = maps.Clone(a.foreign)
	for id, known := range a.peers {
		if time.Since(known.heard) < a.Recent {
			e.heard = append(e.heard, id)
		}
	}
	v := e.decide()
	switch v {
	case doNotBootstrap:
		a.Caller.Store(&peer)
	case noteForeign:
		a.foreign[peer.Node] = peer.Cluster
		if contact == dialedByPeer {
			a.Caller.Store(&peer)
		}
	case stopDeserted:
		a.Fail(fmt.Errorf("%w: %s", errs.ErrOtherCluster, e.explain(v)))
	case stopOutnumbered, stopReplaced:
		a.stopOnce.Do(func() { a.Fail(a.Dir.RecordStop(e.explain(v))) })
	}
	return v == askAgain
}

// MeetEarlierLeader is [PeerAuth.Meet] for the beacon of a leader that took office before this
// cluster's.
func (a *PeerAuth) MeetEarlierLeader(cluster string) {
	a.Meet(Process{Identity: datadir.Identity{Cluster: cluster}}, earlierLeader)
}

// rejectOtherCluster rejects a node from another cluster. One of the two nodes has the wrong data
// directory.
func (a *PeerAuth) rejectOtherCluster(conn *streamConn, peer Process, contact Contact) error {
	a.Logger.With("peer", peer.Node).Warn("rejected a node from another cluster; start it with its data directory for this cluster, or with a new one",
		"address", conn.RemoteAddr().String(), "cluster", peer.Cluster, "own_cluster", a.Self.Get().Cluster)
	a.Meet(peer, contact)
	return fmt.Errorf("%w: %s belongs to cluster %s", errs.ErrOtherCluster, peer.Node, peer.Cluster)
}

// MissesMember reports whether nodes of other clusters use the IDs of members.
func (a *PeerAuth) MissesMember() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.foreign) > 0
}

// DropOtherClusters closes the connections to nodes of other clusters. It is called once this node
// learns its own cluster ID, without which it could not reject them.
func (a *PeerAuth) DropOtherClusters(layer *Layer, cluster string) {
	layer.closeWhere(func(c *streamConn) bool { return c.peer.Cluster != "" && c.peer.Cluster != cluster })
}
