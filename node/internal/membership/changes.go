package membership

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// AddNonvoter adds a member without a vote, as node.Node.AddNonvoter describes.
func (m *Members) AddNonvoter(ctx context.Context, id, address string) error {
	return m.whileLeading(ctx, func(leadership) error { return m.addNonvoter(ctx, id, address) })
}

func (m *Members) addNonvoter(ctx context.Context, id, address string) error {
	if err := checkMember(id, address); err != nil {
		return err
	}
	known, err := m.checkTaken(id, address)
	if err != nil {
		if directory, moved := m.hasMoved(ctx, id, address); moved {
			return m.setAddress(ctx, id, transport.MemberAddress(address, directory))
		}
		return err
	}
	if known && m.IsVoter(id) {
		return fmt.Errorf("%w: %s is a voter there; if its data is lost, remove it first, then let it join with a new data directory", errs.ErrDuplicateMember, id)
	}
	peer, err := m.checkCandidate(ctx, id, address)
	if err != nil {
		return err
	}
	if known {
		if _, directory := transport.CutAddress(m.AddressOf(id)); directory == "" || directory == peer.Directory {
			return nil
		}
		// Safe: a non-voter has granted no vote and acknowledged nothing that counts.
		return m.setAddress(ctx, id, transport.MemberAddress(address, peer.Directory))
	}
	if err := m.correctAddresses(ctx); err != nil {
		return err
	}
	directory := ""
	if m.allHaveDirectories() {
		if directory = peer.Directory; directory == "" {
			return fmt.Errorf("%w: %s runs an older version than this cluster; start it with the same version as the other nodes", errs.ErrBadMember, id)
		}
	}
	return m.configure(ctx, "added as a non-voter", id, func(timeout time.Duration) raft.IndexFuture {
		return m.Consensus.Raft.AddNonvoter(raft.ServerID(id), transport.MemberAddress(address, directory), 0, timeout)
	})
}

// AddVoter adds a member, and promotes it once it has caught up, as node.Node.AddVoter describes.
func (m *Members) AddVoter(ctx context.Context, id, address string) error {
	if s, ok := m.Member(id); ok && s.Suffrage == raft.Voter && string(s.Address) == address {
		_, _, err := m.host.Lead(ctx)
		return err
	}
	if err := m.AddNonvoter(ctx, id, address); err != nil {
		return err
	}
	for {
		err := m.Promote(ctx, id)
		if !errors.Is(err, errs.ErrNotCaughtUp) || ctx.Err() != nil {
			return err
		}
		lifecycle.Pause(ctx, joinPoll)
	}
}

// Promote makes a non-voter a voter, as node.Node.Promote describes.
func (m *Members) Promote(ctx context.Context, id string) error {
	return m.whileLeading(ctx, func(o leadership) error {
		s, ok := m.Member(id)
		switch {
		case !ok:
			return m.unknownMember(id)
		case s.Suffrage == raft.Voter:
			return nil
		}
		if err := m.checkCaughtUp(ctx, o, s); err != nil {
			return err
		}
		return m.configure(ctx, "promoted to voter", id, func(timeout time.Duration) raft.IndexFuture {
			return m.Consensus.Raft.AddVoter(s.ID, m.AddressOf(id), 0, timeout)
		})
	})
}

// Demote makes a voter a non-voter, as node.Node.Demote describes.
func (m *Members) Demote(ctx context.Context, id string) error {
	return m.revokeVote(ctx, change{verb: verbDemote, id: id}, func(o leadership) error {
		if _, ok := m.Member(id); !ok {
			return m.unknownMember(id)
		}
		if !m.IsVoter(id) {
			return nil
		}
		if err := m.checkQuorumWithout(ctx, o, id); err != nil {
			return err
		}
		return m.configure(ctx, "demoted to non-voter", id, func(timeout time.Duration) raft.IndexFuture {
			return m.Consensus.Raft.DemoteVoter(raft.ServerID(id), 0, timeout)
		})
	})
}

// Remove removes a member, as node.Node.Remove describes.
func (m *Members) Remove(ctx context.Context, id string) error {
	return m.revokeVote(ctx, change{verb: verbRemove, id: id}, func(o leadership) error {
		if _, ok := m.Member(id); !ok {
			return m.unknownMember(id)
		}
		if err := m.checkQuorumWithout(ctx, o, id); err != nil {
			return err
		}
		return m.configure(ctx, "removed", id, func(timeout time.Duration) raft.IndexFuture {
			return m.Consensus.Raft.RemoveServer(raft.ServerID(id), 0, timeout)
		})
	})
}

// Leave removes this node from the cluster, as node.Node.Leave describes.
func (m *Members) Leave(ctx context.Context) error {
	if m.Removed.Load() {
		return nil
	}
	err := m.Ask(ctx, change{verb: verbRemove, id: m.options.ID})
	switch { // removed by an earlier attempt whose answer was lost
	case errors.Is(err, errs.ErrUnknownMember):
		m.Left()
		return nil
	case errors.Is(err, errs.ErrRemoved):
		return nil
	}
	return err
}

// revokeVote makes a change that takes a member's vote. If the member is this node, the leader, it hands
// leadership over first and asks the next leader for the change.
func (m *Members) revokeVote(ctx context.Context, c change, apply func(leadership) error) error {
	if c.id != m.options.ID || !m.IsVoter(c.id) {
		return m.whileLeading(ctx, apply)
	}
	err := m.whileLeading(ctx, func(o leadership) error {
		if err := m.checkQuorumWithout(ctx, o, c.id); err != nil {
			return err
		}
		return m.handOver(ctx, o, "") // until the term ends, Ask would take this node for the leader
	})
	if err != nil {
		return err
	}
	if err = m.Ask(ctx, c); errors.Is(err, errs.ErrRemoved) {
		return nil
	}
	return err
}

// Transfer makes a voter the leader, as node.Node.Transfer describes.
func (m *Members) Transfer(ctx context.Context, id string) error {
	return m.whileLeading(ctx, func(o leadership) error {
		if id == m.options.ID {
			return nil
		}
		if id != "" {
			if _, ok := m.Member(id); !ok {
				return m.unknownMember(id)
			}
			if !m.IsVoter(id) {
				return fmt.Errorf("%w: %s is a non-voter, which cannot become the leader; promote it first", errs.ErrBadMember, id)
			}
			if err := m.checkResponsive(ctx, o, id); err != nil {
				return err
			}
			if !m.Consensus.RouteTo(id) {
				return fmt.Errorf("%w: clients here would get no replies, because the NATS server of %s has no route to this one; the log of %[2]s shows why", errs.ErrNoTransfer, id)
			}
		} else if !m.Consensus.HasOtherVoter() {
			return fmt.Errorf("%w: no other node can become the leader", errs.ErrLastVoter)
		}
		if err := m.handOver(ctx, o, id); err != nil {
			return err
		}
		return m.awaitLeader(ctx, id)
	})
}

// handOver makes another voter the leader, that with the given id if there is one. It returns when the term is over.
func (m *Members) handOver(ctx context.Context, o leadership, id string) error {
	m.host.HandOverTime()
	if err := m.Consensus.TransferLeadership(ctx, id); err != nil {
		return err
	}
	select {
	case <-o.over:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errs.ErrNoTransfer, context.Cause(ctx))
	}
}

// awaitLeader waits until this node knows the next leader. It fails if that is not the one with the given id.
func (m *Members) awaitLeader(ctx context.Context, id string) error {
	for ctx.Err() == nil {
		if leader := m.Consensus.Leader(); leader != "" && (id == "" || leader == id) {
			return nil
		} else if leader != "" {
			return fmt.Errorf("%w: %s was elected instead of %s", errs.ErrNoTransfer, leader, id)
		}
		lifecycle.Pause(ctx, consensus.LeaderPoll)
	}
	return fmt.Errorf("%w: %w", errs.ErrNoTransfer, context.Cause(ctx))
}

// Serving returns a voter whose broker lets it answer requests and publish events, or "" if there is none.
func (m *Members) Serving(ctx context.Context) (id string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, s := range m.servers() {
		if s.ID == m.self() || s.Suffrage != raft.Voter {
			continue
		}
		if peer, err := m.queryAndRecordFormat(ctx, s); err == nil && peer.Serves {
			return string(s.ID)
		}
	}
	return ""
}

// leadership is a term in which this node is the leader. The channel over is closed when it ends.
type leadership struct {
	term uint64
	over <-chan struct{}
}

// whileLeading runs change while this node leads. Changes run one at a time. Each waits until Raft has answered the one
// before: until then Raft's configuration may have members or votes that no majority has stored.
func (m *Members) whileLeading(ctx context.Context, change func(leadership) error) error {
	if _, _, err := m.host.Lead(ctx); err != nil {
		return err
	}
	if !m.changes.Take(ctx) {
		return fmt.Errorf("%w: another membership change is in progress: %w", errs.ErrBusy, context.Cause(ctx))
	}
	defer m.changes.Release()
	o, err := m.awaitSettled(ctx)
	if err != nil {
		return err
	}
	return change(o)
}

// awaitSettled waits until this node leads, and a majority has stored the members that it has.
func (m *Members) awaitSettled(ctx context.Context) (leadership, error) {
	if !m.uncommitted.Take(ctx) {
		return leadership{}, fmt.Errorf("%w: an earlier membership change is not committed yet: %w", errs.ErrBusy, context.Cause(ctx))
	}
	m.uncommitted.Release()
	term, over, err := m.host.Lead(ctx)
	if err != nil {
		return leadership{}, err
	}
	// The node notices a moment later than Raft that its term is over. What Raft gave up then is still in its configuration.
	if !m.Consensus.LeadsIn(term) {
		return leadership{}, errs.ErrNotLeader
	}
	return leadership{term, over}, nil
}

// configure has Raft change its configuration, and waits until a majority of the voters has stored the
// change or ctx ends. The caller's checks may be out of date by then, if another node led in between.
// Raft itself refuses a duplicate address and a configuration without voters.
func (m *Members) configure(ctx context.Context, what, id string, start func(timeout time.Duration) raft.IndexFuture) error {
	if err := m.life.StayOpen(); err != nil {
		return err
	}
	before := transport.Voters(m.configuration())
	done := make(chan error, 1)
	m.uncommitted.Take(context.Background()) // whileLeading has waited until it is free
	go func() {                              // a Raft future cannot be cancelled
		defer m.life.Done()
		err, ended := m.Consensus.Change(start)
		m.uncommitted.Release()
		if ended {
			err = m.host.WhyEnded()
		}
		done <- err
	}()
	select {
	case err := <-done:
		if err == nil {
			m.log.Info("membership changed", "member", id, "change", what)
			if now := transport.Voters(m.configuration()); now != before {
				m.warnIfTwoVoters(now)
			}
		}
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errs.ErrUnknownOutcome, context.Cause(ctx))
	}
}

// warnIfTwoVoters logs what it means to have two voters. That is allowed, because it keeps the data on two
// disks.
func (m *Members) warnIfTwoVoters(voters int) {
	if voters == 2 {
		logging.Unlimited(m.log).Warn("the cluster has two voters: while either is down there is no leader, and writes fail; add a third to tolerate one failure")
	}
}

func (m *Members) unknownMember(id string) error {
	return fmt.Errorf("%w: %q; the cluster has %s", errs.ErrUnknownMember, id, joinIDs(m.servers()))
}

func joinIDs(servers []raft.Server) string {
	text := ""
	for i, s := range servers {
		if i > 0 {
			text += ", "
		}
		text += string(s.ID)
	}
	return text
}
