package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// rightsTime is how long a request that found nothing may still get entries. NATS checks rights
	// only when a request is sent, so after that the client has to send another.
	rightsTime = time.Second
	// briefLag is how long a node waits to reach a position before it asks whether it is current.
	briefLag = 50 * time.Millisecond

	// A poll gives up its turn after this many replies or bytes.
	turnReplies = 256
	turnBytes   = 1 << 20

	// The approximate memory of a waiting request, of a poll with its goroutine and its watcher, and of
	// each token in its patterns.
	waiterBytes = 512
	pollBytes   = 12 << 10
	tokenBytes  = 512
	// Waiting requests may take this share of the memory, up to maxFollowMemory.
	followMemoryShare = 8
	maxFollowMemory   = 1 << 30
)

// follows serves the follow requests of a service; see ADR 78. It remembers nothing about a client
// between two requests.
//
// Requests with the same patterns, position and options wait in one [poll], and share its goroutine,
// its reads and their encoding. A fleet that keeps up is at one position, so it needs one poll.
type follows struct {
	*responder
	*Followers
	cluster    func() string
	ofLeader   bool        // current values must include every acknowledged write
	linkIsFull func() bool // may be nil

	running context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

func newFollows(r *responder, o Options, ofLeader bool) *follows {
	f := &follows{
		responder: r, cluster: o.Cluster, ofLeader: ofLeader, linkIsFull: o.LinkIsFull,
		Followers: cmp.Or(o.Followers, NewFollowers()),
	}
	if f.cluster == nil {
		f.cluster = func() string { return "" }
	}
	f.running, f.cancel = context.WithCancel(context.Background())
	return f
}

// stop rejects the waiting requests and all later ones.
func (f *follows) stop() {
	f.mu.Lock()
	f.cancel()
	f.mu.Unlock()
	f.wg.Wait()
}

// pollKey is a follow request as its client wrote it, apart from its time.
type pollKey struct {
	service  *follows
	patterns string // one per line
	position string
	prev     bool
}

func (k pollKey) bytes() int64 {
	tokens := strings.Count(k.patterns, ".") + strings.Count(k.patterns, "\n")
	return int64(pollBytes + tokens*tokenBytes + 4*(len(k.patterns)+len(k.position)))
}

// waiter is a follow request that has no reply yet.
type waiter struct {
	caller
	arrived, deadline time.Time
	idle              bool // there was nothing to send when it arrived
	confirmed         bool // the node has proven since then that it is current
	expired           bool // it has done so after the deadline
}

func (w *waiter) bytes() int64 { return int64(waiterBytes + len(w.subject) + len(w.reply)) }

// isFollow reports whether a since request is meant as a follow request.
func isFollow(req *nats.Msg) bool {
	return valuesOf(req, protocol.HeaderFollow) != nil || valuesOf(req, protocol.HeaderFrom) != nil
}

// accept adds a request to its poll, or rejects it. It does not block.
func (f *follows) accept(req *nats.Msg, op string) {
	key, wait, err := f.parseFollow(req, op)
	if err == nil {
		now := time.Now()
		key.service = f
		err = f.join(key, waiter{caller: callerOf(req), arrived: now, deadline: sharedDeadline(now, wait)})
	}
	if err != nil {
		f.reject(req, err)
	}
}

// sharedDeadline ends a wait up to an eighth early, on a tick, so that idle requests share their
// wake-ups and their proofs of leadership.
func sharedDeadline(now time.Time, wait time.Duration) time.Time {
	tick := 2 * time.Second
	for tick > max(wait/8, 1) {
		tick /= 2
	}
	return timing.LastTick(now.Add(wait), tick)
}

func (f *follows) join(key pollKey, w waiter) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.running.Err() != nil {
		return f.errStopped
	}
	p, bytes := f.polls[key], w.bytes()
	if p == nil {
		bytes += key.bytes()
	}
	if f.bytes+bytes > min(f.memory/followMemoryShare, maxFollowMemory) {
		return &protocol.Error{Code: protocol.CodeBusy, Description: "the waiting follow requests have used up their share of this node's memory; retry later"}
	}
	if p == nil {
		p = &poll{follows: f, key: key, wake: make(chan struct{}, 1)}
		f.polls[key] = p
		f.wg.Go(p.run)
	}
	f.bytes += bytes
	p.arrivals = append(p.arrivals, w)
	if w.deadline.Before(p.sleepsUntil) {
		timing.Wake(p.wake)
	}
	return nil
}

// poll serves the requests with one key, until none is left.
type poll struct {
	*follows
	key  pollKey
	wake chan struct{} // one slot: a request has an earlier deadline than sleepsUntil

	valid   atomic.Bool                    // the key was parsed
	watcher atomic.Pointer[fanout.Watcher] // only wakes the poll; nil unless it is idle

	// Guarded by Followers.mu.
	arrivals    []waiter
	collected   int // the length of waiting after the last call of collect
	sleepsUntil time.Time

	// Used only by the poll's goroutine.
	query   followQuery
	waiting []waiter
	freed   int64 // memory of the requests that have left since the last call of collect
	idle    bool  // the last read found nothing to send
}

func (p *poll) run() {
	var err error
	if p.query, err = p.key.query(); err != nil {
		for p.collect() {
			p.failAll(err)
		}
		return
	}
	p.valid.Store(true)
	for p.collect() {
		if err := p.step(); p.running.Err() != nil {
			p.failAll(p.errStopped)
		} else if err != nil {
			p.failAll(err)
		}
	}
	p.stopWatching()
}

// collect takes over the new requests. If none is waiting, it removes the poll and returns false.
func (p *poll) collect() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, w := range p.arrivals {
		w.idle = p.idle
		p.waiting = append(p.waiting, w)
	}
	p.bytes -= p.freed
	p.arrivals, p.collected = nil, len(p.waiting)
	p.freed, p.sleepsUntil = 0, time.Time{}
	if len(p.waiting) == 0 {
		p.bytes -= p.key.bytes()
		delete(p.polls, p.key)
		for sample := range p.samples {
			p.countIn(sample)
		}
	}
	return len(p.waiting) > 0
}

// step reads the state, replies to the requests that it settles, and waits until another read may
// settle more. An error is the reply to all of them.
func (p *poll) step() error {
	needsProof, err := p.readAndReply()
	switch {
	case err == errBehind:
		return p.catchUp()
	case err != nil || len(p.waiting) == 0:
		return err
	case needsProof:
		return p.confirm()
	case !p.idle:
		return nil
	case p.watcher.Load() == nil: // a change may precede the watcher, so read once more
		return p.startWatching()
	}
	return p.sleep()
}

// readAndReply is the part of a step that takes a turn. It reports whether a request cannot get its
// reply before the node has proven that it is current.
func (p *poll) readAndReply() (needsProof bool, err error) {
	turns := p.scans.Turns()
	defer turns.End()
	pause := func() error { return turns.Next(p.running) }
	if err := pause(); err != nil {
		return false, err
	}
	p.collect() // those that have arrived in the meantime share this read
	buf := replyBuffers.Get().(*[]byte)
	defer replyBuffers.Put(buf)
	maxPayload := p.conn.MaxPayload()
	reply, err := p.query.read(p.store, p.cluster(), maxPayload, (*buf)[:0], pause)
	if err != nil {
		return false, err
	}
	*buf = reply.data
	m := &nats.Msg{Header: reply.header(maxPayload), Data: reply.data}
	p.idle = !reply.reset && len(reply.data) == 0 && p.query.from.IsWhole()
	if p.idle {
		p.query.from = &reply.position // the next read need not scan the other keys' changes again
		return p.replyToExpired(m), nil
	}
	p.stopWatching()
	saysCurrent := len(reply.data) == 0 || reply.reset && p.ofLeader
	return p.replyWithNews(m, saysCurrent), nil
}

// replyBuffers holds the payloads of follow replies. Only the holder of a turn has one.
var replyBuffers = sync.Pool{New: func() any { return new([]byte) }}

// replyToExpired sends an empty reply to the requests whose time is up.
func (p *poll) replyToExpired(m *nats.Msg) (needsProof bool) {
	now := time.Now()
	p.settle(func(w *waiter) bool {
		w.idle = true
		if w.expired {
			p.reply(w, m)
		} else if !now.Before(w.deadline) {
			needsProof = true
		}
		return w.expired
	})
	return needsProof
}

// replyWithNews sends m to as many requests as one turn allows.
func (p *poll) replyWithNews(m *nats.Msg, saysCurrent bool) (needsProof bool) {
	now, sent := time.Now(), 0
	again := &nats.Msg{Header: nats.Header{protocol.HeaderPosition: {p.key.position}}}
	p.settle(func(w *waiter) bool {
		switch waited := now.Sub(w.arrived); {
		case sent == turnReplies || sent*len(m.Data) >= turnBytes:
			return false
		case w.idle && waited > rightsTime:
			p.reply(w, again)
		case now.Sub(w.deadline) > protocol.AckTime: // its client has probably left
			p.fail(w.caller, &protocol.Error{Code: protocol.CodeBusy, Description: "too many clients are catching up; retry"})
		case saysCurrent && !w.confirmed:
			needsProof = true
			return false
		default:
			p.reply(w, m)
		}
		sent++
		return true
	})
	p.burst.spend(p.running, sent*len(m.Data), p.linkIsFull)
	return needsProof
}

func (p *poll) reply(w *waiter, m *nats.Msg) {
	if errors.Is(p.send(w.caller, m.Header, m.Data), nats.ErrMaxPayload) {
		why := fmt.Sprintf("the next entry is %d bytes, more than this NATS server accepts; raise its max_payload", len(m.Data))
		p.fail(w.caller, &protocol.Error{Code: protocol.CodeTooLarge, Description: why})
	}
}

func (p *poll) failAll(err error) {
	p.settle(func(w *waiter) bool {
		p.fail(w.caller, err)
		return true
	})
}

// settle visits the waiting requests in the order of arrival, and removes those that visit has
// replied to.
func (p *poll) settle(visit func(*waiter) (replied bool)) {
	kept := p.waiting[:0]
	for i := range p.waiting {
		if w := &p.waiting[i]; visit(w) {
			p.freed += w.bytes()
		} else {
			kept = append(kept, *w)
		}
	}
	clear(p.waiting[len(kept):])
	p.waiting = kept
}

// confirm proves that the state includes every write that was acknowledged so far.
func (p *poll) confirm() error {
	ctx, cancel := context.WithTimeout(p.running, AwaitTime)
	defer cancel()
	began := time.Now()
	if err := p.store.Linearize(ctx); err != nil {
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: "this node cannot confirm that it is current: " + toError(err).Description}
	}
	for i := range p.waiting {
		w := &p.waiting[i]
		w.confirmed, w.expired = true, !began.Before(w.deadline)
	}
	return nil
}

// catchUp waits for the position. If the node is current without it, that comes from data that the
// cluster has lost, and the client starts over.
func (p *poll) catchUp() error {
	ctx, cancel := context.WithTimeout(p.running, briefLag)
	defer cancel()
	if p.store.Await(ctx, p.query.needs()) == nil {
		return nil
	}
	if err := p.confirm(); err != nil {
		return err
	}
	if p.store.Applied() < p.query.needs() {
		p.query.from = nil
	}
	return nil
}

// startWatching registers the watcher. It conflates, because it only has to show that something
// has changed.
func (p *poll) startWatching() error {
	patterns := strings.Split(p.key.patterns, "\n")
	if fanout.CheckPatterns(patterns...) != nil { // a watcher takes only a few, which do not overlap
		scope := protocol.CommonScope(patterns)
		if patterns = []string{everyKey}; scope != "" {
			patterns = []string{scope, scope + "." + everyKey}
		}
	}
	w, err := p.store.Watch(p.running, patterns[0], fanout.WithPatterns(patterns[1:]...), fanout.WithPolicy(fanout.Conflate))
	p.watcher.Store(w)
	return err
}

func (p *poll) stopWatching() {
	if w := p.watcher.Swap(nil); w != nil {
		w.Stop()
	}
}

// sleep waits for a change or for the earliest deadline.
func (p *poll) sleep() error {
	byDeadline := func(a, b waiter) int { return a.deadline.Compare(b.deadline) }
	until := slices.MinFunc(p.waiting, byDeadline).deadline
	p.mu.Lock()
	if len(p.arrivals) > 0 {
		until = slices.MinFunc(append(slices.Clip(p.arrivals), waiter{deadline: until}), byDeadline).deadline
	}
	p.sleepsUntil, p.collected = until, len(p.waiting)
	p.mu.Unlock()
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	for w, changed := p.watcher.Load(), false; !changed; {
		select {
		case <-w.Ready(): // also when the service stops
		case <-p.wake:
			return nil
		case <-timer.C:
			return nil
		}
		for e, ok := w.TryNext(); ok; e, ok = w.TryNext() {
			changed = changed || e.Control() || p.query.filter.Match(e.Key)
		}
		if w.Err() != nil {
			return p.errStopped
		}
	}
	return nil
}
