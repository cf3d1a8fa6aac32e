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
func (m *Members) NoteRemoval() {
	m.removalMu.Lock()
	defer m.removalMu.Unlock()
	servers := m.servers()
	if m.Joining.Load() || m.removalKnown || m.Consensus.Raft.State() == raft.Shutdown || len(servers) == 0 {
		return
	}
	_, ok := m.Member(m.options.ID)
	m.setRemoved(!ok)
}

func (m *Members) setRemoved(removed bool) {
	if m.Removed.Swap(removed) != removed && removed {
		m.log.Error(errs.Text(errs.ErrRemoved), "members", joinIDs(m.servers()))
	}
}

// Left notes that this node's removal is committed, and shuts Raft down. The node's own log may never
// say so: the leader stops sending entries to a removed member.
func (m *Members) Left() {
	m.removalMu.Lock()
	m.removalKnown = true // NoteRemoval must not reset Removed: the node's own log may still have it as a member
	m.setRemoved(true)
	m.removalMu.Unlock()
	if err := m.Consensus.Shutdown(); err != nil {
		m.log.Warn("cannot shut down Raft", "error", err)
	}
}

// hasLeft reports whether [Members.Left] was called.
func (m *Members) hasLeft() bool {
	m.removalMu.Lock()
	defer m.removalMu.Unlock()
	return m.removalKnown
}

const removalPoll = 200 * time.Millisecond

// leaderlessTimeout is how long a node has no leader before it asks the others whether it is still a member,
// and at which address. It asks again after confirmDelay, and only two equal answers count:
//   - A removal may have begun just before the first answer, and not have been committed. The leader gives the second
//     one when it is; see committedOnly.
//   - If the network was interrupted, heartbeats arrive again within confirmDelay, and the address is right.
func (m *Members) leaderlessTimeout() time.Duration {
	return max(2*m.options.ElectionTimeout, time.Second)
}

func (m *Members) confirmDelay() time.Duration { return max(m.options.ElectionTimeout, time.Second/2) }

// watchRemoval finds out whether this node was removed while it was stopped or cut off. Nobody sends a
// removed member the log entry that says so. Meanwhile the node asks for pre-votes, which nobody grants
// to a non-member and which disturb no leader. Once it knows of its removal it shuts Raft down.
//
// The node cannot find out if all members that it knows were removed, too.
func (m *Members) watchRemoval(ctx context.Context) {
	var since time.Time // since when there is no leader
	var asked time.Time // when a leader gave this answer for the first time
	var answer leaderView
	none := time.Time{}
	for lifecycle.Tick(ctx, removalPoll) {
		switch {
		case m.Consensus.Leader() != "" || m.Joining.Load() && !m.accepted.Load() || m.Removed.Load():
			since, asked = none, none
		case since.IsZero():
			since = time.Now()
		case time.Since(since) < m.leaderlessTimeout() || time.Since(asked) < m.confirmDelay():
		default:
			switch now, ok := m.queryLeader(ctx); {
			case !ok:
				since, asked = none, none
			case asked.IsZero() || now != answer:
				asked, answer = time.Now(), now
			case now.address != "":
				if !m.checkExpectedDirectory(now.directory) {
					m.checkExpectedAddress(ctx, now.address, now.leader)
				}
				since, asked = none, none
			default:
				m.Left()
				return
			}
		}
	}
}

// leaderView is what a leader says of this node.
type leaderView struct {
	leader    string // address at which the leader has answered
	address   string // at which it has this node; empty: this node is no member
	directory string // data directory with which this node has joined; empty: the leader does not tell
}

// LeaderDeniesMembership reports whether another node leads this cluster and does not have this node as a member. It is
// for tests.
func (m *Members) LeaderDeniesMembership(ctx context.Context) bool {
	e, ok := m.queryLeader(ctx)
	return ok && e.address == ""
}

// queryLeader asks the members that this node knows for their membership, until one answers that leads this cluster.
func (m *Members) queryLeader(ctx context.Context) (e leaderView, ok bool) {
	for _, s := range m.servers() {
		if s.ID == m.self() {
			continue
		}
		for _, at := range m.addressesOf(s) {
			asking, cancel := context.WithTimeout(ctx, probeTimeout)
			list, directory, ok := m.queryIfLeader(asking, string(s.ID), at)
			cancel()
			if ok {
				e.leader, e.directory = at, directory
				if i := slices.IndexFunc(list.Members, func(member Member) bool { return member.ID == m.options.ID }); i >= 0 {
					e.address = list.Members[i].Raft
				}
				return e, true
			}
		}
	}
	return e, false
}

// queryIfLeader asks the member id, at an address, for its membership, and for the data directory with which this node has
// joined. ok is false unless that node leads this node's cluster. A node of another cluster may have taken the
// address and the id: its answer must not count.
func (m *Members) queryIfLeader(ctx context.Context, id, at string) (list Membership, directory string, ok bool) {
	var there Introduction
	own := m.ClusterID()
	if err := m.Peers.Get(ctx, at, IdentityPath, &there); err != nil || own == "" || there.Cluster != own {
		return list, "", false
	}
	err := m.Peers.Get(ctx, at, membersPath+"?"+committedOnly, &list)
	return list, there.Joined[m.options.ID], err == nil && list.Leader == id && len(list.Members) > 0
}

// committedOnly is the parameter with which a node asks the leader for members that a majority has stored. If it learned
// of its removal before that, it would end its Raft, and the next leader might need it for a majority. Earlier releases
// ignore the parameter.
const committedOnly = "committed"

func (m *Members) awaitCommitted(ctx context.Context) error {
	if m.Consensus.Raft.State() != raft.Leader {
		return errs.ErrNotLeader // at once, so that the node can ask the next member
	}
	_, err := m.awaitSettled(ctx)
	return err
}
