package membership

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// AddNonvoter adds a member without a vote, as node.Node.AddNonvoter describes.
func (n *Members) AddNonvoter(ctx context.Context, id, address string) error {
	return n.whileLeading(ctx, func(leadership) error { return n.addNonvoter(ctx, id, address) })
}

func (n *Members) addNonvoter(ctx context.Context, id, address string) error {
	if err := checkMember(id, address); err != nil {
		return err
	}
	known, err := n.checkTaken(id, address)
	if err != nil {
		if directory, moved := n.hasMoved(ctx, id, address); moved {
			return n.setAddress(ctx, id, transport.MemberAddress(address, directory))
		}
		return err
	}
	if known && n.Votes(id) {
		return fmt.Errorf("%w: %s is a voter there; if its data is lost, remove it first, then let it join with a new data directory", errs.ErrDuplicateMember, id)
	}
	peer, err := n.checkCandidate(ctx, id, address)
	if err != nil {
		return err
	}
	if known {
		if _, directory := transport.CutAddress(n.AddressOf(id)); directory == "" || directory == peer.Directory {
			return nil
		}
		// Safe: a non-voter has granted no vote and acknowledged nothing that counts.
		return n.setAddress(ctx, id, transport.MemberAddress(address, peer.Directory))
	}
	if err := n.correctAddresses(ctx); err != nil {
		return err
	}
	directory := ""
	if n.directoriesNamed() {
		if directory = peer.Directory; directory == "" {
			return fmt.Errorf("%w: %s runs an older version than this cluster; start it with the same version as the other nodes", errs.ErrBadMember, id)
		}
	}
	return n.configure(ctx, "added as a non-voter", id, func(timeout time.Duration) raft.IndexFuture {
		return n.Consensus.Raft.AddNonvoter(raft.ServerID(id), transport.MemberAddress(address, directory), 0, timeout)
	})
}

// AddVoter adds a member, and promotes it once it has caught up, as node.Node.AddVoter describes.
func (n *Members) AddVoter(ctx context.Context, id, address string) error {
	if s, ok := n.Member(id); ok && s.Suffrage == raft.Voter && string(s.Address) == address {
		_, _, err := n.host.Lead(ctx)
		return err
	}
	if err := n.AddNonvoter(ctx, id, address); err != nil {
		return err
	}
	for {
		err := n.Promote(ctx, id)
		if !errors.Is(err, errs.ErrNotCaughtUp) || ctx.Err() != nil {
			return err
		}
		lifecycle.Pause(ctx, joinPoll)
	}
}

// Promote makes a non-voter a voter, as node.Node.Promote describes.
func (n *Members) Promote(ctx context.Context, id string) error {
	return n.whileLeading(ctx, func(o leadership) error {
		s, ok := n.Member(id)
		switch {
		case !ok:
			return n.unknown(id)
		case s.Suffrage == raft.Voter:
			return nil
		}
		if err := n.checkCaughtUp(ctx, o, s); err != nil {
			return err
		}
		return n.configure(ctx, "promoted to voter", id, func(timeout time.Duration) raft.IndexFuture {
			return n.Consensus.Raft.AddVoter(s.ID, n.AddressOf(id), 0, timeout)
		})
	})
}

// Demote makes a voter a non-voter, as node.Node.Demote describes.
func (n *Members) Demote(ctx context.Context, id string) error {
	return n.takeVote(ctx, change{verb: verbDemote, id: id}, func(o leadership) error {
		if _, ok := n.Member(id); !ok {
			return n.unknown(id)
		}
		if !n.Votes(id) {
			return nil
		}
		if err := n.checkWithout(ctx, o, id); err != nil {
			return err
		}
		return n.configure(ctx, "demoted to non-voter", id, func(timeout time.Duration) raft.IndexFuture {
			return n.Consensus.Raft.DemoteVoter(raft.ServerID(id), 0, timeout)
		})
	})
}

// Remove removes a member, as node.Node.Remove describes.
func (n *Members) Remove(ctx context.Context, id string) error {
	return n.takeVote(ctx, change{verb: verbRemove, id: id}, func(o leadership) error {
		if _, ok := n.Member(id); !ok {
			return n.unknown(id)
		}
		if err := n.checkWithout(ctx, o, id); err != nil {
			return err
		}
		return n.configure(ctx, "removed", id, func(timeout time.Duration) raft.IndexFuture {
			return n.Consensus.Raft.RemoveServer(raft.ServerID(id), 0, timeout)
		})
	})
}

// Leave removes this node from the cluster, as node.Node.Leave describes.
func (n *Members) Leave(ctx context.Context) error {
	if n.Removed.Load() {
		return nil
	}
	err := n.Ask(ctx, change{verb: verbRemove, id: n.options.ID})
	switch { // removed by an earlier attempt whose answer was lost
	case errors.Is(err, errs.ErrUnknownMember):
		n.Left()
		return nil
	case errors.Is(err, errs.ErrRemoved):
		return nil
	}
	return err
}

// takeVote makes a change that takes a member's vote. If the member is this node, the leader, it hands
// leadership over first and asks the next leader for the change.
func (n *Members) takeVote(ctx context.Context, c change, apply func(leadership) error) error {
	if c.id != n.options.ID || !n.Votes(c.id) {
		return n.whileLeading(ctx, apply)
	}
	err := n.whileLeading(ctx, func(o leadership) error {
		if err := n.checkWithout(ctx, o, c.id); err != nil {
			return err
		}
		return n.handOver(ctx, o, "") // until the term ends, Ask would take this node for the leader
	})
	if err != nil {
		return err
	}
	if err = n.Ask(ctx, c); errors.Is(err, errs.ErrRemoved) {
		return nil
	}
	return err
}

// leadership is a term in which this node is the leader. The channel over is closed when it ends.
type leadership struct {
	term uint64
	over <-chan struct{}
}

// whileLeading runs change while this node leads. Changes run one at a time. Each waits until Raft has answered the one
// before: until then Raft's configuration may have members or votes that no majority has stored.
func (n *Members) whileLeading(ctx context.Context, change func(leadership) error) error {
	if _, _, err := n.host.Lead(ctx); err != nil {
		return err
	}
	if !n.changes.Take(ctx) {
		return fmt.Errorf("%w: another membership change is in progress: %w", errs.ErrBusy, context.Cause(ctx))
	}
	defer n.changes.End()
	o, err := n.settled(ctx)
	if err != nil {
		return err
	}
	return change(o)
}

// settled waits until this node leads, and a majority has stored the members that it has.
func (n *Members) settled(ctx context.Context) (leadership, error) {
	if !n.unanswered.Take(ctx) {
		return leadership{}, fmt.Errorf("%w: an earlier membership change is not committed yet: %w", errs.ErrBusy, context.Cause(ctx))
	}
	n.unanswered.End()
	term, over, err := n.host.Lead(ctx)
	if err != nil {
		return leadership{}, err
	}
	// The node notices a moment later than Raft that its term is over. What Raft gave up then is still in its configuration.
	if !n.Consensus.LeadsIn(term) {
		return leadership{}, errs.ErrNotLeader
	}
	return leadership{term, over}, nil
}

// configure has Raft change its configuration, and waits until a majority of the voters has stored the
// change or ctx ends. The caller's checks may be out of date by then, if another node led in between.
// Raft itself refuses a duplicate address and a configuration without voters.
func (n *Members) configure(ctx context.Context, what, id string, start func(timeout time.Duration) raft.IndexFuture) error {
	if err := n.life.StayOpen(); err != nil {
		return err
	}
	before := transport.Voters(n.configuration())
	done := make(chan error, 1)
	n.unanswered.Take(context.Background()) // whileLeading has waited until it is free
	go func() {                             // a Raft future cannot be cancelled
		defer n.life.Done()
		err, ended := n.Consensus.Change(start)
		n.unanswered.End()
		if ended {
			err = n.host.WhyEnded()
		}
		done <- err
	}()
	select {
	case err := <-done:
		if err == nil {
			n.log.Info("membership changed", "member", id, "change", what)
			if now := transport.Voters(n.configuration()); now != before {
				n.warnOfTwo(now)
			}
		}
		return err
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errs.ErrUnknownOutcome, context.Cause(ctx))
	}
}

// warnOfTwo logs what it means to have two voters. That is allowed, because it keeps the data on two
// disks.
func (n *Members) warnOfTwo(voters int) {
	if voters == 2 {
		logging.Unlimited(n.log).Warn("the cluster has two voters: while either is down there is no leader, and writes fail; add a third to tolerate one failure")
	}
}

// Votes reports whether the member with this id is a voter.
func (n *Members) Votes(id string) bool {
	s, ok := n.Member(id)
	return ok && s.Suffrage == raft.Voter
}

func (n *Members) unknown(id string) error {
	return fmt.Errorf("%w: %q; the cluster has %s", errs.ErrUnknownMember, id, names(n.servers()))
}

func names(servers []raft.Server) string {
	text := ""
	for i, s := range servers {
		if i > 0 {
			text += ", "
		}
		text += string(s.ID)
	}
	return text
}
