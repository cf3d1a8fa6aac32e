package consensus

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	// TransferTimeout limits how long a leader waits for a voter that can lead next.
	TransferTimeout = 2 * time.Second
	transferPoll    = 2 * time.Millisecond
)

// transfers lets one transfer of leadership run at a time.
type transfers struct {
	turn Turn
	gate Gate // closed while leadership is handed over; each write is inside until it is answered
}

// TransferLeadership makes another voter leader, that with the id to unless it is empty, and returns when this node
// does not lead any more.
// All transfers of leadership use it, and run one after the other. Writes go on until another voter
// has nearly the whole log. The error is [errs.ErrNotLeader], or [errs.ErrNoTransfer] if no other
// voter has the log of this node within [TransferTimeout].
//
// WORKAROUND(hashicorp/raft#696): remove when Raft's own transfer ends with the term in which it
// began. Today a transfer may never end if it is requested after another one, while a follower
// stalls. The node then refuses all writes whenever it leads again.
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
	ctx, cancel = context.WithTimeout(ctx, 2*p.options.ElectionTimeout)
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

// successor waits until all entries up to last are committed, and another voter has them and
// answers heartbeats. It returns that voter. If to is not empty, only the voter with this id counts.
func (p *Participant) successor(ctx context.Context, to string, term, last uint64) (raft.Server, error) {
	for {
		if !p.LeadsIn(term) {
			return raft.Server{}, errs.ErrNotLeader
		}
		voters := slices.DeleteFunc(slices.Clone(p.Configuration()), func(s raft.Server) bool {
			return s.Suffrage != raft.Voter || s.ID == p.self() || to != "" && string(s.ID) != to || !p.IsResponsive(s.ID, term)
		})
		routed := slices.DeleteFunc(slices.Clone(voters), func(s raft.Server) bool { return !p.RouteTo(string(s.ID)) })
		if len(routed) > 0 {
			voters = routed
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
		select {
		case <-time.After(transferPoll):
		case <-ctx.Done():
		}
	}
}

// RouteTo reports whether clients of this node would get answers if another one led; see Options.RouteTo.
func (p *Participant) RouteTo(id string) bool {
	return p.options.RouteTo == nil || p.options.RouteTo(id)
}

// handOver makes next stand for election at once, and waits until this node does not lead in term
// any more.
func (p *Participant) handOver(ctx context.Context, term uint64, next raft.Server) error {
	asked := make(chan error, 1)
	go func() { // ends by itself, within the transport's timeouts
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
