package membership

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// NoteRemoval sets Removed if the configuration in this node's own log omits this node. Raft does
// not let such a node stand for election.
func (m *Members) NoteRemoval() {
	m.removalMu.Lock()
	defer m.removalMu.Unlock()
	servers := m.servers()
	if m.Joining.Load() || m.removalKnown || m.consensus.State() == raft.Shutdown || len(servers) == 0 {
		return
	}
	_, ok := m.Member(m.options.ID)
	m.setRemoved(!ok && !m.consensus.Store.LacksEntries()) // otherwise the configuration may predate its join
}

func (m *Members) setRemoved(removed bool) {
	if m.Removed.Swap(removed) != removed && removed {
		m.log.Error(errs.Text(errs.ErrRemoved), "members", joinIDs(m.servers()))
	}
}

// CompleteRemoval records that this node's removal is committed, and shuts Raft down. The node's
// own log may never show the removal, because the leader stops replicating to a removed member.
func (m *Members) CompleteRemoval() { m.completeRemovalWithin(context.Background()) }

// completeRemovalWithin is [Members.CompleteRemoval], but stops waiting for Raft when ctx ends,
// because Raft may be waiting for a hung disk. The node's Close then waits for that shutdown.
func (m *Members) completeRemovalWithin(ctx context.Context) {
	m.removalMu.Lock()
	m.removalKnown = true // keeps NoteRemoval from clearing Removed while the local log still lists this node
	m.setRemoved(true)
	m.removalMu.Unlock()
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		if err := m.consensus.Shutdown(); err != nil {
			m.log.Warn("cannot shut down Raft", "error", err)
		}
	}()
	select {
	case <-stopped:
	case <-ctx.Done():
	}
}

// HasLeft reports whether [Members.CompleteRemoval] was called.
func (m *Members) HasLeft() bool {
	m.removalMu.Lock()
	defer m.removalMu.Unlock()
	return m.removalKnown
}

const removalPoll = 200 * time.Millisecond

// leaderlessTimeout is how long a node goes without a leader before it asks the others whether it
// is still a member, and at which address. It asks again after confirmDelay and acts only if both
// responses agree, for two reasons:
//
//   - A removal may have started just before the first response without being committed. The leader
//     sends the second response only once it is; see committedOnly.
//   - After a network interruption, heartbeats resume within confirmDelay, which shows that the
//     address is correct.
func (m *Members) leaderlessTimeout() time.Duration {
	return max(2*m.options.ElectionTimeout, time.Second)
}

func (m *Members) confirmDelay() time.Duration { return max(m.options.ElectionTimeout, time.Second/2) }

// watchRemoval detects that this node was removed while it was stopped or partitioned, since a
// removed member is never sent that log entry. Until then the node requests pre-votes, which are
// denied to non-members and do not disrupt the leader. Once the removal is confirmed, it shuts Raft
// down.
//
// Detection fails if none of the members that this node knows is still one.
func (m *Members) watchRemoval(ctx context.Context) {
	var since time.Time // when the leader was lost
	var asked time.Time // when a leader first gave this answer
	var answer leaderView
	none := time.Time{}
	for lifecycle.Tick(ctx, removalPoll) {
		switch {
		case m.consensus.Leader() != "" || m.Joining.Load() && !m.accepted.Load() || m.Removed.Load():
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
				m.CompleteRemoval()
				return
			}
		}
	}
}

// leaderView is what the leader reports about this node.
type leaderView struct {
	leader    string // address at which the leader responded
	address   string // this node's registered address; empty if it is not a member
	directory string // data directory that this node joined with; empty if not reported
}

// LeaderDeniesMembership reports whether the cluster's leader is another node that does not list
// this one as a member. It is for tests.
func (m *Members) LeaderDeniesMembership(ctx context.Context) bool {
	e, ok := m.queryLeader(ctx)
	return ok && e.address == ""
}

// queryLeader queries the known members in turn until one leads to this cluster's leader, which may
// have joined since this node last ran.
func (m *Members) queryLeader(ctx context.Context) (e leaderView, ok bool) {
	for _, s := range m.otherServers() {
		for _, known := range addressesOf(s, m.options.Peers) {
			id, addresses := m.locateLeader(ctx, string(s.ID), known)
			for _, at := range addresses {
				if list, directory, ok := m.queryIfLeader(ctx, id, at); ok {
					e.leader, e.directory = at, directory
					if i := slices.IndexFunc(list.Members, func(member Member) bool { return member.ID == m.options.ID }); i >= 0 {
						e.address = list.Members[i].Raft
					}
					return e, true
				}
			}
		}
	}
	return e, false
}

// locateLeader returns the leader according to the member at an address, and where it may be. That
// is only a hint, because the member's view may be stale or uncommitted.
func (m *Members) locateLeader(ctx context.Context, member, at string) (id string, addresses []string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var list Membership
	if m.consensus.Peers.Get(ctx, at, membersPath, &list) != nil {
		return "", nil
	}
	if list.Leader == member {
		return member, []string{at}
	}
	for _, leader := range list.Members {
		if leader.ID == list.Leader {
			return leader.ID, addressesOf(raft.Server{ID: raft.ServerID(leader.ID), Address: raft.ServerAddress(leader.Raft)}, m.options.Peers)
		}
	}
	return "", nil
}

// queryIfLeader queries the member id at an address for its membership, and for the data directory
// that this node joined with. ok is false unless that member is the leader of this node's cluster.
// A node of another cluster may have taken over both the address and the ID, and its response must
// be ignored.
func (m *Members) queryIfLeader(ctx context.Context, id, at string) (list Membership, directory string, ok bool) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var there Introduction
	own := m.ClusterID()
	if err := m.consensus.Peers.Get(ctx, at, IdentityPath, &there); err != nil || own == "" || there.Cluster != own {
		return list, "", false
	}
	err := m.consensus.Peers.Get(ctx, at, membersPath+"?"+committedOnly, &list)
	return list, there.Joined[m.options.ID], err == nil && list.Leader == id && len(list.Members) > 0
}

// committedOnly is the query parameter that requests the committed membership. A node that learned
// of its removal earlier would shut Raft down, although the next leader might need it for a quorum.
const committedOnly = "committed"

func (m *Members) awaitCommitted(ctx context.Context) error {
	if m.consensus.State() != raft.Leader {
		return errs.ErrNotLeader // without waiting, so that the caller can try the next member
	}
	_, err := m.awaitSettled(ctx)
	return err
}
