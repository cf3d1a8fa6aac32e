package transport

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Standing is what a node knows about its own cluster. It decides which side stops when two
// clusters meet.
type Standing struct {
	Voters    []string `json:"voters"`   // node IDs
	Restores  int      `json:"restores"` // that led to the state, or -1 while it loads; a recovery adds one
	HasLeader bool     `json:"has_leader"`
	// Tenure is the time since the last known leader took office. It is 0 if there is none, and
	// unless the node's NATS server is embedded and accepts routes.
	Tenure time.Duration `json:"tenure,omitempty"`
}

// isLoading reports whether the cluster is still loading its first state from a backup. Until then,
// a recovery looks like a leftover --from-backup.
func (s *Standing) isLoading() bool { return s != nil && s.Restores < 0 }

// Outnumbers reports whether the other cluster is probably a part of this one that started on empty
// or wrong directories: its voters are at most half of the voters here, and it is not a recovery.
// It is false if either standing is unknown.
func (s *Standing) Outnumbers(other *Standing) bool {
	return s != nil && other != nil && s.Restores >= other.Restores && len(other.Voters) > 0 &&
		2*len(other.Voters) <= len(s.Voters) && s.votersBesides(other.Voters) == len(s.Voters)-len(other.Voters)
}

func (s *Standing) votersBesides(absent []string) int {
	return len(slices.DeleteFunc(slices.Clone(s.Voters), func(id string) bool { return slices.Contains(absent, id) }))
}

func (s *Standing) hasQuorumWithout(absent []string) bool {
	return 2*s.votersBesides(absent) > len(s.Voters)
}

// Contact is how a node has learned of a peer.
type Contact int

const (
	dialedByPeer  Contact = iota // the peer's Raft has a member at this node's address
	dialedPeer                   // this node's Raft has found the peer at a member's address
	QueriedByPeer                // like dialedByPeer, but outside Raft
	QueriedPeer                  // like dialedPeer, but outside Raft
	earlierLeader                // by a beacon, whose leader took office before this cluster's; only its cluster is known
)

// encounter is what a node knows when it meets a peer.
type encounter struct {
	self, peer Process
	contact    Contact
	members    []string          // IDs of the members of this node's cluster
	heard      []string          // members from which a Raft message has arrived recently
	foreign    map[string]string // the other cluster in which a member's ID was seen, by that ID
}

// verdict is what a node does after an encounter.
type verdict int

const (
	keepRunning     verdict = iota
	doNotBootstrap          // this node is empty, and a cluster expects a member at its address
	noteForeign             // keep running, but remember that the peer's cluster uses a member's ID
	askAgain                // the peer's cluster has replaced this one if it elects a leader
	stopOutnumbered         // permanently: this node belongs in the peer's cluster
	stopReplaced            // permanently: the peer's cluster is a recovery of this one
	stopDeserted            // until the next start: members have left for the peer's cluster
)

// decide says what a node does when it meets another cluster. A wrong or empty disk and a
// deliberate new start can look the same, so it prefers the side that has a majority of the older
// cluster's voters. ADR 12 lists the wrong guesses.
func (e encounter) decide() verdict {
	own, other := e.self.Standing, e.peer.Standing
	incoming := e.contact == dialedByPeer || e.contact == QueriedByPeer
	member, heard := slices.Contains(e.members, e.peer.Node), slices.Contains(e.heard, e.peer.Node)
	known := own != nil && other != nil
	// A caller may merely share a member's ID. A single restored node may be a wrong disk or a
	// leftover --from-backup.
	restored := known && !incoming && member && !heard && other.Restores > own.Restores
	successor := restored && len(other.Voters) > 1
	switch {
	case e.peer.Cluster == "" || e.peer.Cluster == e.self.Cluster:
		return keepRunning
	case e.self.Cluster == "" && incoming:
		return doNotBootstrap
	case e.self.Cluster == "" || e.peer.Fallback || own == nil || own.isLoading() || other.isLoading():
		return keepRunning
	case e.contact == earlierLeader && e.deserter() != "":
		return stopDeserted
	case incoming && other.Outnumbers(own):
		return stopOutnumbered
	case successor && other.HasLeader:
		return stopReplaced
	case successor && e.contact == QueriedPeer:
		return askAgain
	// Embedded NATS carries no beacon of another cluster. Only candidates and leaders dial, so a
	// node that restarts and finds its own leader keeps running.
	case restored && e.contact == dialedPeer && other.HasLeader && other.Tenure > own.Tenure:
		return stopDeserted
	case own.Outnumbers(other), known && incoming && other.Restores < own.Restores: // it is the peer that has to stop
		return keepRunning
	// Non-voters also send queries, and their data must outlive the loss of all voters' disks.
	case !member, e.contact == QueriedByPeer, e.contact == QueriedPeer:
		return keepRunning
	}
	// The standings are unknown or decide nothing. A node then stops only if its cluster can no
	// longer elect a leader.
	absent := slices.DeleteFunc(append(slices.Collect(maps.Keys(e.foreign)), e.peer.Node), func(id string) bool {
		return id == e.self.Node || slices.Contains(e.heard, id) || !slices.Contains(own.Voters, id)
	})
	if own.HasLeader || !slices.Contains(absent, e.peer.Node) || own.hasQuorumWithout(absent) {
		return noteForeign
	}
	return stopDeserted
}

// deserter returns a member that was seen in the peer's cluster, or "".
func (e encounter) deserter() string {
	for _, id := range e.members {
		if id == e.peer.Node || e.foreign[id] == e.peer.Cluster {
			return id
		}
	}
	return ""
}

// explain returns why the node stops and what to do, or "" if it keeps running.
func (e encounter) explain(v verdict) string {
	self, peer := e.self, e.peer
	switch v {
	case stopOutnumbered:
		return fmt.Sprintf("this data directory belongs to cluster %s, but %s at %s reports that cluster %s includes all of its voters (%s); %s",
			self.Cluster, peer.Node, peer.At, peer.Cluster, strings.Join(self.Standing.Voters, ", "), peer.Remedy(self.Node, self.Standing.Voters...))
	case stopReplaced:
		return fmt.Sprintf("this data directory belongs to cluster %s, but its member %s at %s now belongs to cluster %s, which was restored from a backup; keep this directory, and start %s with its directory for that cluster, or with a new one and --join",
			self.Cluster, peer.Node, peer.At, peer.Cluster, self.Node)
	case stopDeserted:
		return fmt.Sprintf("this node belongs to cluster %s, but its member %s to cluster %s; keep this directory; if that cluster is the right one, start %s with its directory for that cluster, or with a new one; otherwise stop that cluster's nodes, and mount their disks or recover from quorum loss",
			self.Cluster, e.deserter(), peer.Cluster, self.Node)
	}
	return ""
}

// Remedy tells the operator what to do about the member id of p's cluster, which is running without
// its data. So are the members in others.
func (p Process) Remedy(id string, others ...string) string {
	const recovery = "recover from quorum loss (watchcast backup --stale on %[2]s, then --from-backup)"
	text := "run watchcast remove %[1]s on %[2]s, then start this node with a new directory and --join"
	switch s := p.Standing; {
	case s != nil && len(s.Voters) > 0 && !s.hasQuorumWithout(append([]string{id}, others...)):
		text = "the other members have no quorum, so " + recovery
	case s == nil || !s.HasLeader:
		text += "; if most disks are lost, " + recovery
	}
	return fmt.Sprintf("if %[1]s has its data elsewhere, such as on a disk that is not mounted, start it with that data; if the data is lost, "+text, id, p.Node)
}
