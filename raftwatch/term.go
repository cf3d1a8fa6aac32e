package raftwatch

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/logging"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/server/service"
)

// retryPause is the delay before retrying an operation that normally succeeds immediately.
const retryPause = 100 * time.Millisecond

// replyTimeout is how long pending replies may take after the context of Publish ends.
const replyTimeout = time.Second

// term is a Raft term in which this node is the leader. One goroutine publishes, and another serves
// requests.
type term struct {
	*publishing
	number uint64
	cancel context.CancelFunc
	done   chan struct{} // closed when its goroutines have exited
}

// lastTerm describes the last term in which this node was the leader.
type lastTerm struct {
	number  uint64
	beacons uint64 // number of beacons sent in it
}

// lead starts a term, which runs until ctx ends or [term.end] is called. If it stops for another
// reason, it sends the error to ended.
func (p *publishing) lead(ctx context.Context, number uint64, ended chan<- error) *term {
	running, cancel := context.WithCancel(ctx)
	t := &term{publishing: p, number: number, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(t.done)
		if err := t.run(running, ctx); err != nil {
			select {
			case ended <- err:
			default: // Publish returns the first error only
			}
		}
	}()
	return t
}

// end ends the term and waits for its goroutines. t may be nil.
func (t *term) end() {
	if t != nil {
		t.cancel()
		<-t.done
	}
}

// run publishes and serves requests until ctx ends. If publishCtx, the context of Publish, has also
// ended, run first publishes the committed changes.
func (t *term) run(ctx, publishCtx context.Context) error {
	begin, ok := t.awaitEarlierTerms(ctx)
	if !ok {
		return nil
	}
	if _, id := t.raft.LeaderWithID(); id != "" && id != t.o.Node && t.leading() {
		return fmt.Errorf("%w: PublishOptions.Node is %q, but the LocalID in Raft is %q; use the LocalID", fanout.ErrBadOption, t.o.Node, id)
	}
	m := t.machine
	o := publisher.Options{
		Ring:   m.ring,
		Term:   t.number,
		After:  begin.after,
		Lost:   begin.lost,
		Logger: logging.Unlimited(t.logger),
	}
	if m.last.number == t.number {
		o.Beacons = m.last.beacons // continue the numbering of an earlier call of Publish
	}
	t.setMembers()
	events, err := t.member.Lead(o)
	if err != nil {
		return err
	}
	defer t.member.StepDown()
	publishing, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	var tasks sync.WaitGroup
	closed := make(chan error, 1)
	tasks.Go(func() { closed <- events.Run(publishing) })
	tasks.Go(func() { t.serve(ctx) })
	select {
	case <-ctx.Done():
		if publishCtx.Err() != nil {
			t.drain(publishing, events)
		}
	case err = <-closed: // the connection was closed
	}
	stop()
	t.cancel()
	defer context.AfterFunc(publishCtx, func() { // serve may be waiting for an unresponsive server
		time.AfterFunc(replyTimeout, t.service.Close)
	})()
	tasks.Wait()
	m.last = lastTerm{t.number, events.Beacons()}
	m.published.update(t.number, events.Safe())
	return err
}

func (t *term) leading() bool {
	number, isLeader := t.leadership()
	return isLeader && number == t.number
}

// awaitEarlierTerms waits until everything from earlier terms has been applied, and returns where
// to start publishing. It returns false if the term is over.
func (t *term) awaitEarlierTerms(ctx context.Context) (begin publishStart, ok bool) {
	index := t.machine.index
	for missing := uint64(1); missing > 0; {
		restores, applied := index.restoreCount(), t.raft.LastIndex()
		err := barrier(ctx, t.raft, missing)
		if ctx.Err() != nil || !t.leading() {
			return publishStart{}, false
		}
		if err != nil { // an operator is restoring a snapshot
			timing.Sleep(ctx, retryPause)
			continue
		}
		begin, missing = index.lead(t.number, applied, restores, t.machine.published.get())
	}
	return begin, true
}

// maxBarriers is the maximum number of barriers at a time.
const maxBarriers = 1024

// barrier appends the given number of empty entries to the log. It returns when everything before
// them has been applied, or when ctx ends. If Raft shuts down, it never responds for entries that
// the state machine has not reached, and the goroutine that waits for the response leaks.
func barrier(ctx context.Context, r *raft.Raft, entries uint64) error {
	applied := make(chan error, 1)
	go func() {
		var last raft.Future
		for range min(entries, maxBarriers) {
			last = r.Barrier(0)
		}
		applied <- last.Error()
	}()
	select {
	case err := <-applied:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// serve serves requests until ctx ends.
func (t *term) serve(ctx context.Context) {
	for ctx.Err() == nil {
		if !t.service.IsConnected() {
			timing.Sleep(ctx, retryPause)
			continue
		}
		s, err := service.Start(store{t.machine.index, t.machine.registry, t.raft, newProofs()}, service.Options{
			Conn:     t.service,
			Subjects: t.o.Subjects,
			Version:  "0.0.0",
			Metadata: map[string]string{"node": string(t.o.Node), "cluster": t.o.Cluster},
			Cluster:  func() string { return t.o.Cluster },
			Logger:   logging.Unlimited(t.logger),
		})
		if err == nil {
			<-ctx.Done()
			s.Stop()
			return
		}
		t.logger.Warn("cannot serve requests over NATS yet; retrying", "error", err)
		timing.Sleep(ctx, retryPause)
	}
}

// drain publishes the committed changes and notifies the other nodes. Without a NATS server, it
// waits only if there is something to publish.
func (t *term) drain(ctx context.Context, events *publisher.Publisher) {
	ctx, cancel := context.WithTimeout(ctx, DrainTime)
	defer cancel()
	revision := t.machine.ring.Revision()
	err := events.Drain(ctx, revision)
	for err != nil && ctx.Err() == nil { // the connection was lost, and is being restored
		if events.Confirmed() >= revision && !t.publisher.IsConnected() {
			return // nothing is left to publish, and the other nodes cannot be notified
		}
		timing.Sleep(ctx, retryPause)
		err = events.Drain(ctx, revision)
	}
	if err != nil {
		t.logger.Warn("stopped before everything was published; the next leader publishes the rest",
			"published", events.Confirmed(), "revision", revision, "error", err)
	}
}
