package membership

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// PromoteLag is how many log entries a non-voter may lack when it becomes a voter. While writes go on
// it always lacks some. These few it receives within milliseconds.
const PromoteLag = 1024

// checkCaughtUp fails with [errs.ErrNotCaughtUp] unless the member answers heartbeats and has at most
// [PromoteLag] entries less than are committed. Until then its vote would raise the majority and not
// help to reach it.
func (n *Members) checkCaughtUp(ctx context.Context, o leadership, s raft.Server) error {
	err := n.awaitHeartbeats(ctx, o, func() bool { return n.Consensus.Answers(s.ID, o.term) })
	if errors.Is(err, errSilent) {
		return fmt.Errorf("%w: %s does not respond at %s; is it running? If it was removed and added again, restart it",
			errs.ErrNotCaughtUp, s.ID, s.Address)
	}
	if err != nil {
		return err
	}
	committed := n.Consensus.Raft.CommitIndex()
	if k, _ := n.Consensus.Heartbeats.Of(s.ID, o.term); k.LastIndex+PromoteLag < committed {
		return fmt.Errorf("%w: %s has log entries up to %d of %d; try again when it has caught up", errs.ErrNotCaughtUp, s.ID, k.LastIndex, committed)
	}
	return nil
}

// checkWithout fails if the cluster could not go on without the vote of a member: with
// [errs.ErrLastVoter], or with [errs.ErrNoQuorum] if too few of the other voters answer.
func (n *Members) checkWithout(ctx context.Context, o leadership, id string) error {
	if !n.Votes(id) {
		return nil
	}
	left := slices.DeleteFunc(slices.Clone(n.servers()), func(s raft.Server) bool { return string(s.ID) == id })
	if !slices.ContainsFunc(left, func(s raft.Server) bool { return s.Suffrage == raft.Voter }) {
		return fmt.Errorf("%w: without %s the cluster would have no voters; add or promote another node first", errs.ErrLastVoter, id)
	}
	err := n.awaitHeartbeats(ctx, o, func() bool {
		return consensus.Majority(left, func(voter raft.ServerID) bool { return n.Consensus.Answers(voter, o.term) })
	})
	if errors.Is(err, errSilent) {
		return fmt.Errorf("%w: too few of the voters other than %s are responding; first restart one, or remove one that is permanently lost", errs.ErrNoQuorum, id)
	}
	return err
}

var errSilent = errors.New("no heartbeat was acknowledged in time")

// awaitHeartbeats waits until ok returns true, and calls it again after each answer to a heartbeat.
// After an election timeout it fails with errSilent. It has to wait because a new member, or any member
// in a new term, may not have answered yet.
func (n *Members) awaitHeartbeats(ctx context.Context, o leadership, ok func() bool) error {
	timeout := time.NewTimer(n.options.ElectionTimeout)
	defer timeout.Stop()
	for {
		next := n.Consensus.Heartbeats.Next()
		if ok() {
			return nil
		}
		select {
		case <-next:
		case <-o.over:
			return errs.ErrNotLeader
		case <-timeout.C:
			return errSilent
		case <-ctx.Done():
			return errSilent
		}
	}
}
