package consensus

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

// ErrEnded means that Raft has shut down, or is about to.
var ErrEnded = errors.New("node: Raft has shut down")

// Proposal is a command that was passed to Raft.
type Proposal struct {
	future      raft.ApplyFuture
	participant *Participant
	begun       time.Duration // since participant.created; a Duration takes less memory than a Time
}

// Propose passes a command to Raft. The log has the commands in the order of the calls. The error
// is [errs.ErrNotLeader] while leadership is being handed over, or [ErrEnded].
func (p *Participant) Propose(command []byte) (Proposal, error) {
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
		return nil, errs.FromRaft(err)
	}
	p.participant.Metrics.write.Observe((time.Since(p.participant.created) - p.begun).Seconds())
	return p.future.Response(), nil
}

// Stay prevents this node from handing leadership over until leave is called. If that is already
// under way, ok is false, and leave must not be called.
func (p *Participant) Stay() (leave func(), ok bool) {
	return p.transfers.gate.Leave, p.transfers.gate.Enter()
}

// Barrier waits until this node has applied everything that was committed before the call. It
// returns an error if this node does not lead.
func (p *Participant) Barrier() error {
	if _, ok := p.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer p.Inflight.Leave()
	return p.Raft.Barrier(0).Error()
}

// Change calls start, which changes Raft's configuration, and waits until the change is committed.
// If Raft has shut down already, it changes nothing, and ended is true.
func (p *Participant) Change(start func(timeout time.Duration) raft.IndexFuture) (err error, ended bool) {
	if _, ok := p.Inflight.Enter(); !ok {
		return nil, true
	}
	defer p.Inflight.Leave()
	// A proof of leadership may be waiting for the answer of the voter that is removed or demoted.
	// If this node is a majority without that voter, Raft would never answer the proof.
	p.proving.Lock()
	defer p.proving.Unlock()
	return errs.FromRaft(start(enqueueTimeout).Error()), false
}

const (
	enqueueTimeout = 2 * time.Second // limit for waiting for room in Raft's queue

	// FreeWrites is how many calls may be under way before further writes get a timeout for
	// entering Raft's queue. The queue has room for twice as many ([raftstore.MaxAppendEntries]).
	// So these calls always find room, even if the log is slow.
	FreeWrites = raftstore.MaxAppendEntries / 2
)

// inflight counts the calls that Raft answers through its queues, from the call to the answer:
// writes, barriers, proofs of leadership and changes of the members.
//
// When Raft shuts down, it does not answer the calls in its queues, and later calls can still enter
// a queue. Their callers would wait forever. So before the shutdown, end refuses new calls, and
// waits for those under way without a time limit.
//
// While Raft runs, it answers every call. If it cannot write the log, or has lost its majority, it
// does so within a leader lease. Two cases need help: a proof of leadership while a voter is
// removed (see [Participant.Change]), and a majority that answers but stores nothing (see
// [Participant.DisconnectPeers]). While Raft hangs, for example at a disk, it could not be shut down
// either.
//
// A timeout guards against a full queue. It costs a write a timer, two objects and a tenth of all
// that it allocates. So there is none while only a few calls are under way.
type inflight struct{ Gate }

// Enter counts a call. It returns how long the call may wait for room in Raft's queue, or 0 if
// there is room. The caller must call Leave after the answer. If Raft is shutting down, ok is
// false, and the call must not be made.
func (i *inflight) Enter() (timeout time.Duration, ok bool) {
	if ok = i.Gate.Enter(); ok && i.Count() > FreeWrites {
		timeout = enqueueTimeout
	}
	return timeout, ok
}

// end refuses new calls, and waits until those under way are answered.
func (i *inflight) end() { i.Close(context.Background()) }
