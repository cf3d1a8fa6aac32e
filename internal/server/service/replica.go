package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/server/follow"
	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Limits of a [Replica].
const (
	MaxAwaiting = 1024            // reads that may wait for a revision at a time; further ones get CodeBusy
	AwaitTime   = 2 * time.Second // how long a read waits for its revision before it gets CodeUnavailable
)

// A list that specifies [protocol.HeaderWait] is queued instead of rejected. A rejection costs
// about as much as a small reply, and the client's backoff would leave the node idle.
const (
	maxQueued             = 8192
	maxQueuedPatternBytes = 1 << 10 // bounds the queue's memory; larger requests count toward MaxAwaiting

	// defaultWait applies to other lists. It ends before their clients retry, because both requests
	// would be served.
	defaultWait = time.Second
)

// Replica serves stale reads. Every node, leader or not, runs one while it is part of its cluster.
// All replicas are in one queue group, so any of them may receive a request, and requests are
// served even without a leader. A request that was sent to a node that crashes is lost.
//
// A get is served on its subscription's goroutine. Lists, histories and gets that wait for a
// revision each get their own, up to a limit.
type Replica struct {
	responder
	ctx    context.Context // canceled by Stop
	cancel context.CancelFunc
	slots  chan struct{} // semaphore for reads that wait for a revision
	queue  chan struct{} // semaphore for queued lists
	wg     sync.WaitGroup

	listings *listings
	polls    *follow.Server

	mu      sync.RWMutex // held for reading while a request is accepted, so that Stop waits for all that were
	stopped bool
}

// StartReplica subscribes to stale reads and serves them until [Replica.Stop] is called. The error
// wraps [fanout.ErrBadOption] or comes from the connection.
func StartReplica(store Store, o Options) (*Replica, error) {
	answers, err := newResponder(store, o, errLeaving)
	if err != nil {
		return nil, err
	}
	r := &Replica{responder: answers, slots: make(chan struct{}, MaxAwaiting), queue: make(chan struct{}, maxQueued)}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	r.listings, r.polls = newListings(&r.responder, o), r.newFollowServer(o, false)
	r.listings.cache = new(listCache)
	if err := r.subscribe(); err != nil {
		r.Stop()
		return nil, err
	}
	return r, nil
}

func (r *Replica) subscribe() error {
	r.group = micro.DefaultQueueGroup
	if err := r.announce("watchcast-replica", "Reads from the local state of one node of the key-value store, leader or not"); err != nil {
		return err
	}
	if err := r.listings.subscribe(); err != nil {
		return err
	}
	if err := r.keyEndpoint(staleGet, r.recovering(r.get)); err != nil {
		return err
	}
	if err := r.scopedEndpoint("stale.list", r.recovering(r.list)); err != nil {
		return err
	}
	if err := r.scopedEndpoint("stale.since", r.recovering(r.since)); err != nil {
		return err
	}
	return r.conn.Flush()
}

const staleGet = "stale.get"

// Stop ends the replica. Reads that still wait for a revision get CodeUnavailable.
func (r *Replica) Stop() {
	r.unsubscribe()
	r.mu.Lock()
	r.stopped = true
	r.mu.Unlock()
	r.cancel()
	r.polls.Stop()
	r.wg.Wait()
	r.listings.dropKept()
	r.listings.cache.clear()
}

func (r *Replica) get(req *nats.Msg) {
	key, err := r.key(req, staleGet)
	if err != nil {
		r.reject(req, err)
		return
	}
	h, err := headersOf(req, protocol.HeaderMinRev, protocol.HeaderAtRev, protocol.HeaderHistory)
	if err != nil {
		r.reject(req, err)
		return
	}
	q, err := h.lookup(key)
	if err != nil {
		r.reject(req, err)
		return
	}
	least, err := h.minimum()
	if err != nil {
		r.reject(req, err)
		return
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.stopped {
		r.reject(req, errLeaving)
		return
	}
	if r.isCurrentFor(least) && !q.history {
		r.serveLookup(r.ctx, callerOf(req), q)
		return
	}
	if err := admitWaiting(r.slots); err != nil {
		r.reject(req, err)
		return
	}
	c := callerOf(req)
	r.wg.Go(func() {
		defer func() { <-r.slots }()
		r.await(c, q, least)
	})
}

// admitWaiting takes a slot of a semaphore for waiting reads.
func admitWaiting(slots chan<- struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	default:
		return &protocol.Error{Code: protocol.CodeBusy, Description: fmt.Sprintf("%d reads are waiting; retry later", cap(slots))}
	}
}

// A replica stops when its node shuts down, but also when that has fallen behind or was removed.
var errLeaving = &protocol.Error{Code: protocol.CodeUnavailable, Description: "this node no longer serves stale reads; retry, as another node may"}

func (r *Replica) await(c caller, q lookup, least minimum) {
	if err := r.awaitState(r.ctx, least); err != nil {
		r.fail(c, err)
		return
	}
	r.serveLookup(r.ctx, c, q)
}

// isCurrentFor reports whether the state is known to be as current as a request needs.
func (r *Replica) isCurrentFor(least minimum) bool {
	return !least.current && r.store.Applied() >= least.revision
}

// awaitState waits until the state is as current as a request needs, at most for AwaitTime.
func (r *Replica) awaitState(ctx context.Context, least minimum) error {
	ctx, cancel := context.WithTimeout(ctx, AwaitTime)
	defer cancel()
	late := fmt.Sprintf("this node has not reached revision %d within %v; retry, as another node may have reached it", least.revision, AwaitTime)
	var err error
	if least.current {
		late = fmt.Sprintf("this node could not determine the current revision within %v; retry", AwaitTime)
		err = panics.Catch(func() error { return r.store.Linearize(ctx) })
	} else {
		err = panics.Catch(func() error { return r.store.Await(ctx, least.revision) })
	}
	switch {
	case err == nil:
		return nil
	case r.ctx.Err() != nil:
		return errLeaving
	case errors.Is(ctx.Err(), context.DeadlineExceeded):
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: late}
	}
	return err
}

func (r *Replica) list(req *nats.Msg) { r.listing(req, "stale.list", true) }

func (r *Replica) since(req *nats.Msg) {
	if isFollow(req) {
		r.follow(r.polls, req, "stale.since")
	} else {
		r.listing(req, "stale.since", false)
	}
}

func (r *Replica) listing(req *nats.Msg, op string, list bool) {
	q, err := r.parseListing(req, op, list, protocol.HeaderMinRev, protocol.HeaderWithTTL)
	if err != nil {
		r.reject(req, err)
		return
	}
	r.mu.RLock()
	defer r.mu.RUnlock()
	if r.stopped {
		r.reject(req, errLeaving)
		return
	}
	if r.isCurrentFor(q.least) && (q.wait == 0 || q.revisionOnly()) {
		if q.revisionOnly() {
			r.listings.replyWithRevision(q.caller)
			return
		}
		if err := r.listings.admit(&q); err != nil {
			r.reject(req, err)
			return
		}
		r.wg.Go(func() { r.listings.serveAdmitted(r.ctx, &q) })
		return
	}
	// A watch becomes stale sooner than AwaitTime ends, whereas the leader could serve it now. If
	// this node was about to catch up, the rejection costs one more request. Other reads wait,
	// because their clients may not retry.
	if !list && !r.isCurrentFor(q.least) {
		if err := r.store.CheckLag(q.least.revision); err != nil {
			r.reject(req, err)
			return
		}
	}
	// A request needs no slot among the open lists while it waits for the state, so many clients
	// can check for missed changes simultaneously, even if the leader is far away.
	slots := r.slots
	if q.wait > 0 && len(q.patterns) <= maxQueuedPatternBytes {
		slots = r.queue
	}
	if err := admitWaiting(slots); err != nil {
		r.reject(req, err)
		return
	}
	r.wg.Go(func() {
		err := r.awaitState(r.ctx, q.least)
		if err == nil && r.listings.admitTrial(&q) && r.listings.replyIfSmall(r.ctx, &q) {
			<-slots
			return
		}
		if err == nil {
			err = r.listings.slots.take(r.ctx, cmp.Or(q.wait, defaultWait))
		}
		<-slots
		if err != nil {
			r.fail(q.caller, err)
			return
		}
		defer r.listings.slots.release()
		r.listings.serve(r.ctx, &q)
	})
}
