package membership

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// AddNonvoter adds a non-voting member; see node.Node.AddNonvoter.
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
		// This is safe, because a non-voter's votes and acknowledgements never counted.
		return m.setAddress(ctx, id, transport.MemberAddress(address, peer.Directory))
	}
	if remedy := m.options.LoneBootstrap; remedy != "" {
		return kverr.New(fmt.Sprintf("node: %s adds no members, because its flags would bootstrap a second cluster if it lost its disk; %s", m.options.ID, remedy), errs.ErrBadMember)
	}
	if err := m.correctAddresses(ctx); err != nil {
		return err
	}
	return m.configure(ctx, "added as a non-voter", raft.AddNonvoter, id, transport.MemberAddress(address, peer.Directory))
}

// AddVoter adds a member and promotes it once it has caught up; see node.Node.AddVoter.
func (m *Members) AddVoter(ctx context.Context, id, address string) error {
	if s, ok := m.Member(id); ok && s.Suffrage == raft.Voter && string(s.Address) == address {
		_, _, err := m.host.AwaitLeadership(ctx)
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
		timing.Sleep(ctx, joinPoll)
	}
}

// Promote makes a non-voter a voter; see node.Node.Promote.
func (m *Members) Promote(ctx context.Context, id string) error {
	return m.whileLeading(ctx, func(lead leadership) error {
		s, ok := m.Member(id)
		switch {
		case !ok:
			return m.unknownMember(id)
		case s.Suffrage == raft.Voter:
			return nil
		}
		if err := m.checkCaughtUp(ctx, lead, s); err != nil {
			return err
		}
		return m.configure(ctx, "promoted to voter", raft.AddVoter, id, m.AddressOf(id))
	})
}

// Demote makes a voter a non-voter; see node.Node.Demote.
func (m *Members) Demote(ctx context.Context, id string) error {
	return m.revokeVote(ctx, change{verb: verbDemote, id: id}, func(lead leadership) error {
		if _, ok := m.Member(id); !ok {
			return m.unknownMember(id)
		}
		if !m.IsVoter(id) {
			return nil
		}
		if err := m.checkQuorumWithout(ctx, lead, id); err != nil {
			return err
		}
		return m.configure(ctx, "demoted to non-voter", raft.DemoteVoter, id, "")
	})
}

// Remove removes a member; see node.Node.Remove.
func (m *Members) Remove(ctx context.Context, id string) error {
	return m.revokeVote(ctx, change{verb: verbRemove, id: id}, func(lead leadership) error {
		if _, ok := m.Member(id); !ok {
			return m.unknownMember(id)
		}
		if err := m.checkQuorumWithout(ctx, lead, id); err != nil {
			return err
		}
		return m.configure(ctx, "removed", raft.RemoveServer, id, "")
	})
}

// Leave removes this node from the cluster; see node.Node.Leave.
func (m *Members) Leave(ctx context.Context) error {
	if m.Removed.Load() {
		return nil
	}
	err := m.ApplyOnLeader(ctx, change{verb: verbRemove, id: m.options.ID})
	switch { // an earlier attempt may have succeeded, and its response was lost
	case errors.Is(err, errs.ErrUnknownMember):
		m.completeRemovalWithin(ctx)
		return nil
	case errors.Is(err, errs.ErrRemoved):
		return nil
	}
	return err
}

// revokeVote applies a demotion or removal. If the member is this node, the leader, it first
// transfers leadership and then forwards the change to the new leader.
func (m *Members) revokeVote(ctx context.Context, c change, apply func(leadership) error) error {
	if c.id != m.options.ID || !m.IsVoter(c.id) {
		return m.whileLeading(ctx, apply)
	}
	err := m.whileLeading(ctx, func(lead leadership) error {
		if err := m.checkQuorumWithout(ctx, lead, c.id); err != nil {
			return err
		}
		return m.handOver(ctx, lead, "") // waits for the term to end; until then, ApplyOnLeader would treat this node as the leader
	})
	if err != nil {
		return err
	}
	if err = m.ApplyOnLeader(ctx, c); errors.Is(err, errs.ErrRemoved) {
		return nil
	}
	return err
}

// Transfer makes a voter the leader; see node.Node.Transfer.
func (m *Members) Transfer(ctx context.Context, id string) error {
	return m.whileLeading(ctx, func(lead leadership) error {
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
			if err := m.checkResponsive(ctx, lead, id); err != nil {
				return err
			}
			if why := m.consensus.Unfit(id); why != "" {
				return fmt.Errorf("%w: clients here would get no replies, because %s; the log of %s shows why", errs.ErrNoTransfer, why, id)
			}
		} else if !m.consensus.HasOtherVoter() {
			return fmt.Errorf("%w: no other node can become the leader", errs.ErrLastVoter)
		}
		if err := m.handOver(ctx, lead, id); err != nil {
			return err
		}
		return m.awaitLeader(ctx, id)
	})
}

// handOver transfers leadership to the voter id, or to any other voter if id is empty. It returns
// once the term is over.
func (m *Members) handOver(ctx context.Context, lead leadership, id string) error {
	m.host.CheckpointClock()
	if err := m.consensus.TransferLeadership(ctx, id); err != nil {
		return err
	}
	select {
	case <-lead.over:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errs.ErrNoTransfer, context.Cause(ctx))
	}
}

// awaitLeader waits until this node knows the new leader. It fails if id is set and a different
// node was elected.
func (m *Members) awaitLeader(ctx context.Context, id string) error {
	for ctx.Err() == nil {
		if leader := m.consensus.Leader(); leader != "" && (id == "" || leader == id) {
			return nil
		} else if leader != "" {
			return fmt.Errorf("%w: %s was elected instead of %s", errs.ErrNoTransfer, leader, id)
		}
		timing.Sleep(ctx, consensus.LeaderPoll)
	}
	return fmt.Errorf("%w: %w", errs.ErrNoTransfer, context.Cause(ctx))
}

// leadership is a term in which this node is the leader. over is closed when the term ends.
type leadership struct {
	term uint64
	over <-chan struct{}
}

// whileLeading runs change if this node is the leader. Changes run one at a time, and each waits
// for Raft's result of the previous one, because Raft's configuration may contain uncommitted
// members or votes until then.
func (m *Members) whileLeading(ctx context.Context, change func(leadership) error) error {
	if _, _, err := m.host.AwaitLeadership(ctx); err != nil {
		return err
	}
	if !m.changes.Take(ctx) {
		return fmt.Errorf("%w: another membership change is in progress: %w", errs.ErrBusy, context.Cause(ctx))
	}
	defer m.changes.Release()
	lead, err := m.awaitSettled(ctx)
	if err != nil {
		return err
	}
	return change(lead)
}

// awaitSettled waits until this node is the leader and its current configuration is committed.
func (m *Members) awaitSettled(ctx context.Context) (leadership, error) {
	if !m.uncommitted.Take(ctx) {
		return leadership{}, fmt.Errorf("%w: an earlier membership change is not committed yet: %w", errs.ErrBusy, context.Cause(ctx))
	}
	m.uncommitted.Release()
	term, over, err := m.host.AwaitLeadership(ctx)
	if err != nil {
		return leadership{}, err
	}
	// The node learns that its term is over slightly later than Raft, whose configuration may still
	// contain the change that it abandoned.
	if !m.consensus.LeadsIn(term) {
		return leadership{}, errs.ErrNotLeader
	}
	return leadership{term, over}, nil
}

// configure changes Raft's configuration and waits until the change is committed or ctx ends. The
// caller's checks may be stale by then, if another node was the leader in between. Raft itself
// rejects duplicate addresses and a configuration without voters.
func (m *Members) configure(ctx context.Context, what string, command raft.ConfigurationChangeCommand, id string, address raft.ServerAddress) error {
	if err := m.life.StayOpen(); err != nil {
		return err
	}
	before := transport.Voters(m.configuration())
	done := make(chan error, 1)
	m.uncommitted.Take(context.Background()) // does not block: whileLeading has waited for it
	go func() {                              // a Raft future cannot be cancelled
		defer m.life.Done()
		err, ended := m.consensus.Change(command, raft.ServerID(id), address)
		m.uncommitted.Release()
		if ended {
			err = m.host.ShutdownCause()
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
		return fmt.Errorf("%w: %w", errs.ErrUnknownChange, context.Cause(ctx))
	}
}

// warnIfTwoVoters logs the risk of having exactly two voters. Two are allowed because they keep the
// data on two disks.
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
