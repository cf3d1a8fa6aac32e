package consensus

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	// TransferTimeout is how long a leader waits for a voter that is ready to take over.
	TransferTimeout = 2 * time.Second
	transferPoll    = 2 * time.Millisecond
)

// transfers serializes leadership transfers.
type transfers struct {
	turn Turn
	gate Gate // closed during a transfer; each write stays inside until it completes
}

// TransferLeadership transfers leadership to the voter to, or to any other voter if to is empty,
// and returns once this node is no longer the leader. All transfers go through it, one at a time.
// Writes continue until the successor has nearly the whole log. The error is [errs.ErrNotLeader],
// or [errs.ErrNoTransfer] if no voter catches up within [TransferTimeout].
//
// WORKAROUND(hashicorp/raft#696): remove when Raft's own transfer ends with the term in which it
// started. Today a transfer that follows another one may never finish if a follower stalls, and the
// node then rejects all writes whenever it is the leader again.
func (p *Participant) TransferLeadership(ctx context.Context, to string) error {
	if !p.transfers.turn.Take(ctx) {
		return fmt.Errorf("%w: another transfer is in progress: %w", errs.ErrNoTransfer, context.Cause(ctx))
	}
	defer p.transfers.turn.Release()
	r := p.Raft
	term := r.CurrentTerm()
	finding, cancel := context.WithTimeout(ctx, TransferTimeout)
	defer cancel()
	if _, err := p.successor(finding, to, term, r.LastIndex()); err != nil {
		return err
	}
	// The successor stores its term and vote before this node hears of the election, and its disk
	// is probably like this one.
	forDisk := min(electionWrites*p.Store.Activity().LastWrite, maxElection/2)
	ctx, cancel = context.WithTimeout(ctx, 2*p.options.ElectionTimeout+forDisk)
	defer cancel()
	if err := p.transfers.gate.Close(ctx); err != nil {
		return fmt.Errorf("%w: in-flight writes did not complete in time: %w", errs.ErrNoTransfer, err)
	}
	defer p.transfers.gate.Open()
	next, err := p.successor(ctx, to, term, r.LastIndex())
	if err != nil {
		return err
	}
	return p.handOver(ctx, term, next)
}

// successor waits until all entries up to last are committed and a responsive voter has stored
// them, and returns that voter. If to is set, only that voter qualifies.
func (p *Participant) successor(ctx context.Context, to string, term, last uint64) (raft.Server, error) {
	for {
		if !p.LeadsIn(term) {
			return raft.Server{}, errs.ErrNotLeader
		}
		voters := slices.DeleteFunc(slices.Clone(p.Configuration()), func(s raft.Server) bool {
			return s.Suffrage != raft.Voter || s.ID == p.self() || to != "" && string(s.ID) != to || !p.IsResponsive(s.ID, term)
		})
		fit := slices.DeleteFunc(slices.Clone(voters), func(s raft.Server) bool { return p.Unfit(string(s.ID)) != "" })
		if len(fit) > 0 {
			voters = fit
		}
		i := slices.IndexFunc(voters, func(s raft.Server) bool { return p.Heartbeats.storedBy(s.ID, term) >= last })
		if i >= 0 && p.Raft.CommitIndex() >= last {
			return voters[i], nil
		}
		if ctx.Err() != nil {
			lacking := "no other voter has stored the latest changes; check that one is running, and check its disk and network"
			if to != "" {
				lacking = to + " has not stored the latest changes; check that it is running, and check its disk and network"
			}
			return raft.Server{}, fmt.Errorf("%w: %s: %w", errs.ErrNoTransfer, lacking, context.Cause(ctx))
		}
		timing.Sleep(ctx, transferPoll)
	}
}

// Unfit returns why this node's clients would get no replies if node id were the leader, or ""; see
// Options.Unfit.
func (p *Participant) Unfit(id string) string {
	if p.options.Unfit == nil {
		return ""
	}
	return p.options.Unfit(id)
}

// handOver makes next start an election immediately, and waits until this node is no longer the
// leader in term.
func (p *Participant) handOver(ctx context.Context, term uint64, next raft.Server) error {
	asked := make(chan error, 1)
	go func() { // bounded by the transport's timeouts
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(p.self()), Addr: []byte(p.Address())}
		asked <- p.Transport.TimeoutNow(next.ID, next.Address, &raft.TimeoutNowRequest{RPCHeader: header}, new(raft.TimeoutNowResponse))
	}()
	for p.LeadsIn(term) {
		select {
		case err := <-asked:
			if err != nil {
				return fmt.Errorf("%w: cannot reach %s: %w", errs.ErrNoTransfer, next.ID, err)
			}
			asked = nil
		case <-time.After(transferPoll):
		case <-ctx.Done():
			return fmt.Errorf("%w: %s was not elected in time: %w", errs.ErrNoTransfer, next.ID, context.Cause(ctx))
		}
	}
	return nil
}
