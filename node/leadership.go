package node

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/nats/service"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/publishing"
)

// leadership holds the current leaderTerm of this node.
type leadership struct {
	mu      sync.Mutex
	term    *leaderTerm   // nil while the node does not lead
	changed chan struct{} // closed and replaced when leaderTerm changes
}

// set changes the current leaderTerm; nil means that the node does not lead.
func (l *leadership) set(e *leaderTerm) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.term = e
	close(l.changed)
	l.changed = make(chan struct{})
}

func (n *Node) currentTerm() (e *leaderTerm, changed <-chan struct{}) {
	n.leadership.mu.Lock()
	defer n.leadership.mu.Unlock()
	return n.leadership.term, n.leadership.changed
}

// leaderTerm is one term in which this node leads. The parts that only a leader runs start after everything
// of earlier terms is applied, and stop when the term ends.
type leaderTerm struct {
	node      *Node
	term      uint64
	clock     clock
	publisher *publishing.Term
	cancel    context.CancelFunc
	over      context.Context // ends when the node stops leading
	done      chan struct{}   // closed when all parts of the leaderTerm have stopped
	applied   uint64          // index of the log up to which everything is known to be applied; used by readGate.run alone
	founded   bool            // the cluster began with this term
}

const (
	leadRetry     = 200 * time.Millisecond
	valueHeadroom = 4 << 10 // bytes that a message needs beside the value
)

// followLeadership starts a leaderTerm when the node is elected, and ends it when the node loses
// leadership. Raft never waits for this loop: the channel has a buffer, and the loop does not wait for
// Raft.
func (n *Node) followLeadership(ctx context.Context) {
	var current *leaderTerm
	end := func() {
		if current != nil {
			current.cancel()
			<-current.done
			current = nil
		}
	}
	defer end()
	for {
		select {
		case leads := <-n.consensus.Leaders:
			n.consensus.SetPace(leads)
			end()
			if leads {
				current = n.beginTerm(ctx)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (n *Node) beginTerm(ctx context.Context) *leaderTerm {
	ctx, cancel := context.WithCancel(ctx)
	e := &leaderTerm{node: n, clock: clock{moved: make(chan struct{}, 1), stopped: n.config.tuning.StoppedClock}, cancel: cancel, over: ctx, done: make(chan struct{})}
	go func() {
		defer close(e.done)
		defer cancel()
		for ctx.Err() == nil {
			if err := e.run(ctx); err != nil && ctx.Err() == nil {
				n.log.Error("cannot serve as the leader; retrying", "term", e.term, "error", err)
				lifecycle.Pause(ctx, leadRetry)
			}
		}
	}()
	return e
}

// begin waits until everything of earlier terms is applied. It returns false if the node may have lost
// leadership and regained it since this leaderTerm was created. Then another leaderTerm will have the same term,
// and both would number their beacons from 1. In this case Leaders has a message that followLeadership
// has not read yet, or followLeadership has read it and ends this leaderTerm.
func (e *leaderTerm) begin() (leads bool, err error) {
	r := e.node.consensus.Raft
	e.term = r.CurrentTerm()
	if err := e.node.consensus.Barrier(); err != nil {
		return false, fmt.Errorf("wait for earlier terms: %w", err)
	}
	return r.CurrentTerm() == e.term && len(e.node.consensus.Leaders) == 0, nil
}

// run runs the parts of a leader until ctx ends.
func (e *leaderTerm) run(ctx context.Context) error {
	n := e.node
	leads, err := e.begin()
	if err != nil {
		return err
	}
	if !leads {
		<-ctx.Done() // followLeadership is about to end this leaderTerm
		return nil
	}
	if !n.publishing.HearsLeader() && n.consensus.Auth.MissesMember() {
		lifecycle.Pause(ctx, n.config.listenTime()) // see publishingCluster.GivenUp
		if ctx.Err() != nil {
			return nil
		}
	}
	e.clock.set(n.machine.Time())
	begin := n.publishing.Beginning()
	cluster, err := e.initCluster(ctx)
	if err != nil {
		return err
	}
	n.reads.recovery.end() // everything is applied
	select {
	case <-n.reads.recovery.answers: // wait until this node also answers stale reads, because it may be the only one
	case <-ctx.Done():
		return nil
	}
	if takes := n.broker.Service.MaxPayload(); takes < int64(cluster.MaxValueBytes+valueHeadroom) {
		n.log.Warn("values may be larger than the NATS server accepts; such changes will not be published; raise its max_payload",
			"max_payload", takes, "longest_value", cluster.MaxValueBytes)
	}
	n.publishing.RecordBeginning(e.term, begin)
	// The service starts before the publisher. It may fail, and run is then tried again; a second
	// publisher in the same term would number its beacons from 1 again.
	o := service.Options{
		Conn:     n.broker.Service,
		Subjects: n.config.Subjects,
		Version:  n.config.Version,
		Metadata: map[string]string{"node": n.config.ID, "cluster": cluster.ID},
		Cluster:  n.clusterID,
		Logger:   logging.Unlimited(n.log),
		Pace:     n.reads.pace,
	}
	if n.writes != nil {
		o.Changed = n.changedByNATS
	}
	service, err := service.Start(n.backend(e), o)
	if err != nil {
		return err
	}
	e.publisher, err = n.publishing.Lead(e.term, n.ring, begin)
	if err != nil {
		service.Stop()
		return err
	}
	defer n.publishing.End()
	var wg sync.WaitGroup
	defer wg.Wait()
	running, stopPublishing := context.WithCancel(context.WithoutCancel(ctx))
	defer stopPublishing()
	// Errors mean that it was stopped, or that the connection was closed, which stops the node.
	wg.Go(func() { e.publisher.Run(running) })
	wg.Go(func() { e.expire(ctx) })
	if n.broker.Server == nil {
		wg.Go(func() { e.leaveIfRefused(ctx) })
	}
	n.leadership.set(e)
	if e.founded {
		n.log.Info("bootstrapped a new cluster", "cluster", cluster.ID, "data", n.config.DataDir)
	}
	n.log.Info("leading", "term", e.term, "revision", n.machine.Revision())
	<-ctx.Done()
	n.leadership.set(nil)
	service.Stop()
	if n.life.Closing() {
		e.handOverTime()
		e.publisher.Drain(running)
	}
	return nil
}

// initCluster returns the constants of the cluster. The first leader of a new cluster sets them, together with the keys
// of [Config.FromBackup].
func (e *leaderTerm) initCluster(ctx context.Context) (fsm.Cluster, error) {
	n := e.node
	if cluster, ok := n.machine.Cluster(); ok {
		return cluster, nil
	}
	takes := min(int64(n.config.MaxPayload), n.broker.Service.MaxPayload())
	if takes <= valueHeadroom {
		return fsm.Cluster{}, fmt.Errorf("%w: the NATS server accepts messages of %d bytes; set its max_payload above %d, preferably to 1048576", errs.ErrSmallPayload, takes, valueHeadroom)
	}
	cluster := fsm.Cluster{
		// The id is unknown if version 704ce69 has founded the cluster.
		ID:            cmp.Or(n.members.Identity.Get().Cluster, uuid.NewString()),
		MaxValueBytes: int(takes) - valueHeadroom,
	}
	history := n.initialHistoryLimits(ctx)
	if n.config.FromBackup != "" {
		if err := n.beginFrom(ctx, n.config.FromBackup, cluster, history); err != nil {
			return fsm.Cluster{}, err
		}
		e.clock.set(n.machine.Time())
	} else if _, err := n.apply(e, fsm.Command{Op: fsm.CommandInit, Cluster: cluster, History: history}).Wait(); err != nil {
		return fsm.Cluster{}, fmt.Errorf("set up the cluster: %w", err)
	}
	e.founded = true
	cluster, _ = n.machine.Cluster()
	return cluster, nil
}

// handOverAfter is how long the broker may refuse a leader before that hands over. A broker that restarts is back earlier.
const handOverAfter = 5 * time.Second

// leaveIfRefused hands leadership to another voter while an external broker does not let this node serve, but lets that one.
// Otherwise nobody could write over NATS although a majority of the nodes is well. An embedded broker never refuses its node.
func (e *leaderTerm) leaveIfRefused(ctx context.Context) {
	n := e.node
	for served := time.Now(); lifecycle.Tick(ctx, time.Second); {
		why := n.broker.Unready()
		if why == "" {
			served = time.Now()
		}
		if time.Since(served) < handOverAfter {
			continue
		}
		served = time.Now() // the next attempt has to wait, too
		to := n.members.Serving(ctx)
		if to == "" {
			continue
		}
		n.log.Warn("this leader cannot serve clients over NATS, so it is transferring leadership", "leader", to, "reason", why)
		e.handOverTime()
		if err := n.consensus.TransferLeadership(ctx, to); err != nil && ctx.Err() == nil {
			n.log.Warn("leadership transfer failed; retrying", "error", err)
		}
	}
}

// transferLeadership hands leadership to another voter before the node closes, if it leads. Then the
// cluster need not wait for an election timeout.
func (n *Node) transferLeadership() error {
	if n.Leader() != n.config.ID || !n.consensus.HasOtherVoter() {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), consensus.TransferTimeout)
	defer cancel()
	if err := n.consensus.TransferLeadership(ctx, ""); err != nil {
		n.log.Warn("leadership transfer failed; the other nodes will elect a leader after an election timeout", "error", err)
	}
	return nil
}

// proveLeadership returns nil if this node led, with everything applied, at some time after the call.
func (n *Node) proveLeadership() error {
	e, _ := n.currentTerm()
	if e == nil {
		return errs.ErrNotLeader
	}
	committed := n.consensus.Committed()
	if err := n.consensus.Prove(e.term, e.over.Done()); err != nil {
		return err
	}
	if e.applied < committed {
		if err := n.awaitApplied(e.over, committed); err != nil {
			return err
		}
		e.applied = committed
	}
	// A restored state counts only once a majority has it.
	if n.restore.gate.IsClosed() {
		return errs.ErrRestoring
	}
	return nil
}

// awaitApplied waits until the state machine has applied all commands up to an index of the log. A
// follower may apply a committed command before the leader does. Without this wait a read could return an
// older state than an event that a watcher has received already.
func (n *Node) awaitApplied(ctx context.Context, index uint64) error {
	if n.machine.Revision() >= index {
		return nil
	}
	command, err := n.consensus.Store.LastCommand(index)
	if err != nil {
		return err
	}
	if err := n.machine.Await(ctx, command); err != nil {
		return errs.ErrNotLeader
	}
	return nil
}
