package consensus

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// ErrEnded means that Raft has shut down, or is about to.
var ErrEnded = errors.New("node: Raft has shut down")

// Proposal is a command that was passed to Raft.
type Proposal struct {
	future      raft.ApplyFuture
	participant *Participant
	begun       time.Duration // since participant.created; a Duration takes less memory than a Time
}

// Propose passes a command to Raft. Commands enter the log in call order. The error is
// [errs.ErrNotLeader] during a leadership transfer, [errs.ErrStorage] without a data directory, or
// [ErrEnded].
func (p *Participant) Propose(command []byte) (Proposal, error) {
	if p.DataLost() {
		return Proposal{}, errDataLost
	}
	if !p.transfers.gate.Enter() {
		return Proposal{}, errs.ErrNotLeader
	}
	timeout, ok := p.Inflight.Enter()
	if !ok {
		p.transfers.gate.Leave()
		return Proposal{}, ErrEnded
	}
	begun := time.Since(p.created)
	return Proposal{p.Raft.Apply(command, timeout), p, begun}, nil
}

// Wait returns the result of the state machine. It must be called exactly once.
func (p Proposal) Wait() (any, error) {
	defer p.participant.transfers.gate.Leave()
	defer p.participant.Inflight.Leave()
	if err := p.future.Error(); err != nil {
		return nil, errs.FromRaft(err, errs.ErrUnknownOutcome)
	}
	if p.participant.DataLost() { // a backup that was taken in response may lack this write
		return nil, fmt.Errorf("%w: %w", errs.ErrUnknownOutcome, errDataLost)
	}
	p.participant.Metrics.write.Observe((time.Since(p.participant.created) - p.begun).Seconds())
	return p.future.Response(), nil
}

// BlockTransfers blocks leadership transfers until leave is called. If one is already in progress,
// ok is false and leave must not be called.
func (p *Participant) BlockTransfers() (leave func(), ok bool) {
	return p.transfers.gate.Leave, p.transfers.gate.Enter()
}

// Barrier waits until this node has applied everything that was committed before the call. It
// returns an error if this node is not the leader.
func (p *Participant) Barrier() error {
	if _, ok := p.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer p.Inflight.Leave()
	if err := p.Raft.Barrier(0).Error(); err != nil {
		return err
	}
	return p.serveCommitted()
}

// Change changes Raft's configuration, and waits until the change is committed. Only an addition
// needs an address. If Raft has shut down already, it changes nothing, and ended is true.
func (p *Participant) Change(command raft.ConfigurationChangeCommand, id raft.ServerID, address raft.ServerAddress) (err error, ended bool) {
	if _, ok := p.Inflight.Enter(); !ok {
		return nil, true
	}
	defer p.Inflight.Leave()
	// A leadership proof may be waiting for the voter that is being removed or demoted. If this
	// node alone is a quorum without that voter, Raft would never complete the proof.
	p.proving.Lock()
	defer p.proving.Unlock()
	var change raft.IndexFuture
	switch command {
	case raft.AddVoter:
		change = p.Raft.AddVoter(id, address, 0, enqueueTimeout)
	case raft.AddNonvoter:
		change = p.Raft.AddNonvoter(id, address, 0, enqueueTimeout)
	case raft.DemoteVoter:
		change = p.Raft.DemoteVoter(id, 0, enqueueTimeout)
	case raft.RemoveServer:
		change = p.Raft.RemoveServer(id, 0, enqueueTimeout)
	}
	return errs.FromRaft(change.Error(), errs.ErrUnknownChange), false
}

const (
	enqueueTimeout = 2 * time.Second // for a slot in Raft's queue

	// FreeWrites is how many calls may be in flight before further writes get an enqueue timeout.
	// Raft's queue holds twice as many ([raftstore.MaxAppendEntries]), so these calls always find a
	// slot, even if the log is slow.
	FreeWrites = raftstore.MaxAppendEntries / 2
)

// inflight counts the outstanding calls that go through Raft's queues: writes, barriers, leadership
// proofs and membership changes.
//
// When Raft shuts down, it abandons the calls in its queues and still lets new ones enter, so their
// callers would wait forever. To prevent that, end runs before the shutdown: it rejects new calls
// and waits indefinitely for the outstanding ones.
//
// A running Raft completes every call, within one leader lease if it cannot write its log or has
// lost its quorum. Two cases need help: a leadership proof during a voter's removal (see
// [Participant.Change]), and a quorum that responds but stores nothing (see
// [Participant.DisconnectPeers]). If Raft itself hangs, for example on disk I/O, it could not be
// shut down anyway.
//
// A timeout guards against a full queue, but its timer adds two allocations to each write, a tenth
// of the total. It is therefore omitted while only a few calls are in flight.
type inflight struct{ Gate }

// Enter counts a call and returns its enqueue timeout, or 0 if the queue has room. The caller must
// call Leave once it has the result. If Raft is shutting down, ok is false and the call must not be
// made.
func (i *inflight) Enter() (timeout time.Duration, ok bool) {
	if ok = i.Gate.Enter(); ok && i.Count() > FreeWrites {
		timeout = enqueueTimeout
	}
	return timeout, ok
}

// end rejects new calls and waits for those in flight.
func (i *inflight) end() { i.Close(context.Background()) }
