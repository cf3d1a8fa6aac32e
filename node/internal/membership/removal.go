package membership

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// NoteRemoval sets Removed if Raft's configuration in this node's own log does not have this node. Raft
// does not let such a node stand for election.
func (n *Members) NoteRemoval() {
	n.removalMu.Lock()
	defer n.removalMu.Unlock()
	servers := n.servers()
	if n.Joining.Load() || n.removalKnown || n.Consensus.Raft.State() == raft.Shutdown || len(servers) == 0 {
		return
	}
	_, ok := n.Member(n.options.ID)
	n.setRemoved(!ok)
}

func (n *Members) setRemoved(removed bool) {
	if n.Removed.Swap(removed) != removed && removed {
		n.log.Error(errs.Text(errs.ErrRemoved), "members", names(n.servers()))
	}
}

// Left notes that this node's removal is committed, and shuts Raft down. The node's own log may never
// say so: the leader stops sending entries to a removed member.
func (n *Members) Left() {
	n.removalMu.Lock()
	n.removalKnown = true // NoteRemoval must not reset Removed: the node's own log may still have it as a member
	n.setRemoved(true)
	n.removalMu.Unlock()
	if err := n.Consensus.Shutdown(); err != nil {
		n.log.Warn("cannot shut down Raft", "error", err)
	}
}

// hasLeft reports whether [Members.Left] was called.
func (n *Members) hasLeft() bool {
	n.removalMu.Lock()
	defer n.removalMu.Unlock()
	return n.removalKnown
}

// leaderlessTime is how long a node has no leader before it asks the others whether it is still a member,
// and at which address. It asks again after confirmTime, and only two equal answers count:
//   - A removal may have begun just before the first answer, and not have been committed. The leader gives the second
//     one when it is; see committedOnly.
//   - If the network was interrupted, heartbeats arrive again within confirmTime, and the address is right.
func (n *Members) leaderlessTime() time.Duration {
	return max(2*n.options.ElectionTimeout, time.Second)
}

const removalPoll = 200 * time.Millisecond

func (n *Members) confirmTime() time.Duration { return max(n.options.ElectionTimeout, time.Second/2) }

// watchRemoval finds out whether this node was removed while it was stopped or cut off. Nobody sends a
// removed member the log entry that says so. Meanwhile the node asks for pre-votes, which nobody grants
// to a non-member and which disturb no leader. Once it knows of its removal it shuts Raft down.
//
// The node cannot find out if all members that it knows were removed, too.
func (n *Members) watchRemoval(ctx context.Context) {
	var since time.Time // since when there is no leader
	var asked time.Time // when a leader gave this answer for the first time
	var answer expectation
	none := time.Time{}
	for lifecycle.Tick(ctx, removalPoll) {
		switch {
		case n.Consensus.Leader() != "" || n.Joining.Load() && !n.taken.Load() || n.Removed.Load():
			since, asked = none, none
		case since.IsZero():
			since = time.Now()
		case time.Since(since) < n.leaderlessTime() || time.Since(asked) < n.confirmTime():
		default:
			switch now, ok := n.askLeader(ctx); {
			case !ok:
				since, asked = none, none
			case asked.IsZero() || now != answer:
				asked, answer = time.Now(), now
			case now.address != "":
				if !n.checkExpectedDirectory(now.directory) {
					n.checkExpectedAddress(ctx, now.address, now.leader)
				}
				since, asked = none, none
			default:
				n.Left()
				return
			}
		}
	}
}

// expectation is what a leader says of this node.
type expectation struct {
	leader    string // address at which the leader has answered
	address   string // at which it has this node; empty: this node is no member
	directory string // data directory with which this node has joined; empty: the leader does not tell
}

// LeaderDeniesMembership reports whether another node leads this cluster and does not have this node as a member. It is
// for tests.
func (n *Members) LeaderDeniesMembership(ctx context.Context) bool {
	e, ok := n.askLeader(ctx)
	return ok && e.address == ""
}

// askLeader asks the members that this node knows for their membership, until one answers that leads this cluster.
func (n *Members) askLeader(ctx context.Context) (e expectation, ok bool) {
	for _, s := range n.servers() {
		if s.ID == n.self() {
			continue
		}
		for _, at := range n.addressesOf(s) {
			asking, cancel := context.WithTimeout(ctx, probeTimeout)
			m, directory, ok := n.ledBy(asking, string(s.ID), at)
			cancel()
			if ok {
				e.leader, e.directory = at, directory
				if i := slices.IndexFunc(m.Members, func(m Member) bool { return m.ID == n.options.ID }); i >= 0 {
					e.address = m.Members[i].Raft
				}
				return e, true
			}
		}
	}
	return e, false
}

// ledBy asks the member id, at an address, for its membership, and for the data directory with which this node has
// joined. ok is false unless that node leads this node's cluster. A node of another cluster may have taken the
// address and the id: its answer must not count.
func (n *Members) ledBy(ctx context.Context, id, at string) (m Membership, directory string, ok bool) {
	var there Introduction
	own := n.ClusterID()
	if err := n.Peers.Get(ctx, at, IdentityPath, &there); err != nil || own == "" || there.Cluster != own {
		return m, "", false
	}
	err := n.Peers.Get(ctx, at, membersPath+"?"+committedOnly, &m)
	return m, there.Joined[n.options.ID], err == nil && m.Leader == id && len(m.Members) > 0
}

// committedOnly is the parameter with which a node asks the leader for members that a majority has stored. If it learned
// of its removal before that, it would end its Raft, and the next leader might need it for a majority. Earlier releases
// ignore the parameter.
const committedOnly = "committed"

func (n *Members) awaitCommitted(ctx context.Context) error {
	if n.Consensus.Raft.State() != raft.Leader {
		return errs.ErrNotLeader // at once, so that the node can ask the next member
	}
	_, err := n.settled(ctx)
	return err
}
