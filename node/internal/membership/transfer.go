package membership

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Transfer makes a voter the leader, as node.Node.Transfer describes.
func (n *Members) Transfer(ctx context.Context, id string) error {
	return n.whileLeading(ctx, func(o leadership) error {
		if id == n.options.ID {
			return nil
		}
		if id != "" {
			if _, ok := n.Member(id); !ok {
				return n.unknown(id)
			}
			if !n.Votes(id) {
				return fmt.Errorf("%w: %s is a non-voter, which cannot become the leader; promote it first", errs.ErrBadMember, id)
			}
			if err := n.checkAnswers(ctx, o, id); err != nil {
				return err
			}
			if !n.Consensus.RouteTo(id) {
				return fmt.Errorf("%w: clients here would get no replies, because the NATS server of %s has no route to this one; the log of %[2]s shows why", errs.ErrNoTransfer, id)
			}
		} else if !n.Consensus.HasOtherVoter() {
			return fmt.Errorf("%w: no other node can become the leader", errs.ErrLastVoter)
		}
		if err := n.handOver(ctx, o, id); err != nil {
			return err
		}
		return n.awaitLeader(ctx, id)
	})
}

// checkAnswers fails with [errs.ErrUnreachable] unless the member answers heartbeats. It is no use to try that transfer
// again at once, as [Members.Ask] does after [errs.ErrNoTransfer].
func (n *Members) checkAnswers(ctx context.Context, o leadership, id string) error {
	err := n.awaitHeartbeats(ctx, o, func() bool { return n.Consensus.Answers(raft.ServerID(id), o.term) })
	if errors.Is(err, errSilent) {
		at, _ := transport.CutAddress(n.AddressOf(id))
		return fmt.Errorf("%w: %s does not respond at %s, so it cannot become the leader; check that it is running and not paused, "+
			"or transfer to another voter", errs.ErrUnreachable, id, at)
	}
	return err
}

// handOver makes another voter the leader, that with the given id if there is one. It returns when the term is over.
func (n *Members) handOver(ctx context.Context, o leadership, id string) error {
	n.host.HandOverTime()
	if err := n.Consensus.TransferLeadership(ctx, id); err != nil {
		return err
	}
	select {
	case <-o.over:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", errs.ErrNoTransfer, context.Cause(ctx))
	}
}

// Serving returns a voter whose broker lets it answer requests and publish events, or "" if there is none.
func (n *Members) Serving(ctx context.Context) (id string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	for _, s := range n.servers() {
		if s.ID == n.self() || s.Suffrage != raft.Voter {
			continue
		}
		if peer, err := n.meet(ctx, s); err == nil && peer.Serves {
			return string(s.ID)
		}
	}
	return ""
}

// awaitLeader waits until this node knows the next leader. It fails if that is not the one with the given id.
func (n *Members) awaitLeader(ctx context.Context, id string) error {
	for ctx.Err() == nil {
		if leader := n.Consensus.Leader(); leader != "" && (id == "" || leader == id) {
			return nil
		} else if leader != "" {
			return fmt.Errorf("%w: %s was elected instead of %s", errs.ErrNoTransfer, leader, id)
		}
		lifecycle.Pause(ctx, consensus.LeaderPoll)
	}
	return fmt.Errorf("%w: %w", errs.ErrNoTransfer, context.Cause(ctx))
}

// hearOfLeader waits until this node, which may be a follower, has heard of the next leader too: that with the given
// id, or else another one than before.
func (n *Members) hearOfLeader(ctx context.Context, id, before string) {
	ctx, cancel := context.WithTimeout(ctx, consensus.TransferTime)
	defer cancel()
	for ctx.Err() == nil {
		if leader := n.Consensus.Leader(); leader != "" && (leader == id || id == "" && leader != before) {
			return
		}
		lifecycle.Pause(ctx, consensus.LeaderPoll)
	}
}
