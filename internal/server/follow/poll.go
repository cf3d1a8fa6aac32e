package follow

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/panics"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// rightsTime is how long a request that found nothing may still get entries. NATS checks rights
	// only when a request is sent, so after that the client has to send another.
	rightsTime = time.Second
	// grace is how long after a request's time its client is assumed to wait.
	grace = time.Second
	// briefLag is how long a node waits to reach a position before it asks whether it is current.
	briefLag = 50 * time.Millisecond

	// A poll gives up its turn after this many replies or bytes.
	turnReplies = 256
	turnBytes   = 1 << 20

	// watcherPatterns is how many patterns one watcher accepts.
	watcherPatterns = 16
)

// waiter is a request that has no reply yet.
type waiter struct {
	Caller
	number   uint64 // in the order of arrival
	arrived  time.Time
	deadline time.Time // for an empty reply
	overdue  time.Time // from then on, no read starts for it
	idle     bool      // there was nothing to send when it arrived
}

func (w *waiter) bytes() int64 { return int64(waiterBytes + w.Bytes()) }

// poll serves the requests with one key, until none is left.
type poll struct {
	*Server
	key  pollKey
	wake chan struct{} // one slot: a key has changed, or a request's deadline is before sleepsUntil

	// Guarded by Hub.mu.
	arrivals    []waiter
	sleepsUntil time.Time
	watchers    []*fanout.Watcher // signal wake while the poll is idle; its goroutine reads this without the lock

	// Used only by the poll's goroutine.
	cursor  cursor
	waiting []waiter
	freed   int64  // memory of the requests that have left since the last call of collect
	idle    bool   // the last read found nothing to send
	place   places // where it holds one, or nil
}

// need is what a poll must do before another read can settle more requests.
type need int

const (
	needsNothing  need = iota
	needsProof         // that the node is current
	needsPlace         // among the short searches
	needsPosition      // the state has not reached it
	needsChange        // or a deadline
)

func (p *poll) run() {
	malformed := panics.Catch(func() (err error) {
		p.cursor, err = parseQuery(p.key.Query)
		return err
	})
	for p.collect() {
		err := malformed
		if err == nil {
			err = panics.Catch(p.step)
		}
		if p.running.Err() != nil {
			err = p.ErrStopped
		}
		if err != nil {
			p.settle(func(w *waiter) bool {
				p.Reject(w.Caller, err)
				return true
			})
			p.stopWatching() // a watcher may be the cause
			p.leavePlace()
			p.idle = false
		}
	}
	p.stopWatching()
	p.leavePlace()
}

// collect takes over the new requests. If none is waiting, it removes the poll and returns false.
func (p *poll) collect() bool {
	h := p.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, w := range p.arrivals {
		w.idle = p.idle
		p.waiting = append(p.waiting, w)
	}
	h.bytes -= p.freed
	p.arrivals, p.freed, p.sleepsUntil = nil, 0, time.Time{}
	if len(p.waiting) == 0 {
		h.bytes -= p.key.bytes()
		delete(h.polls, p.key)
	}
	return len(p.waiting) > 0
}

// step reads the state, replies to the requests that it settles, and waits until another read may
// settle more. An error is the reply to all of them.
func (p *poll) step() error {
	if !p.isShort() && !p.tryPlace(p.hub.longSearches) {
		p.awaitPlace(p.hub.longSearches)
		return nil
	}
	began := time.Now()
	need, err := p.readAndReply()
	searched := p.place != nil
	// The place stays for requests that did not fit into the turn, and if a proof would expire before
	// another slow search frees one.
	if slow := time.Since(began) >= ProofLifetime; need != needsNothing && (need != needsProof || !slow) {
		p.leavePlace()
	}
	switch {
	case err != nil || len(p.waiting) == 0 || need == needsNothing:
		return err
	case need == needsProof:
		return p.confirm()
	case need == needsPlace:
		p.awaitPlace(p.hub.shortSearches)
		return nil
	case need == needsPosition:
		return p.catchUp()
	case p.watchers == nil && !p.hasRoomToWait():
		return p.turnAway(searched)
	case p.watchers == nil:
		if err := p.startWatching(); err != nil || slices.ContainsFunc(p.watchers, p.leavesGap) {
			return err // otherwise read once more
		}
	}
	if !p.Leader && p.watchers[0].Stale() != nil { // the change that they wait for may never arrive here
		return errStale
	}
	return p.sleep()
}

var errStale = &protocol.Error{Code: protocol.CodeUnavailable, Description: "this node cannot confirm that it is current: it has no leader or lags behind it; retry"}

// readAndReply is the part of a step that takes a turn.
func (p *poll) readAndReply() (need, error) {
	turns := p.hub.scans.Turns()
	defer turns.End()
	if !p.await(turns.Next) {
		return needsNothing, nil
	}
	buf := pageBuffers.Get().(*[]byte)
	defer pageBuffers.Put(buf)
	began, proof := time.Now(), p.latestProof()
	crowded := false
	page, err := p.cursor.read(p.Store, p.cluster(), int(p.MaxPayload()), (*buf)[:0], func() error {
		if crowded = !p.tryPlace(p.hub.shortSearches); crowded {
			return errOverdue // no client gets this; the read starts over once it has a place
		}
		return turns.Next(p.running)
	})
	if crowded {
		return needsPlace, nil
	} else if err == errBehind {
		return needsPosition, nil
	} else if err != nil {
		return needsNothing, err
	}
	*buf = page.data
	p.idle = !page.reset && len(page.data) == 0 && p.cursor.from.IsWhole()
	if p.idle {
		p.cursor.from = new(page.position) // the next read need not scan the other keys' changes again
		return p.replyToExpired(page, proof), nil
	}
	p.stopWatching()
	isStaleRead := !p.Leader && !page.hasChanges && !p.startsOver(page)
	isRecent := isStaleRead || p.isRecent(proof, began, page.newestChange)
	// A proof that took its whole lifetime must still serve the requests that have waited for it.
	justProven := began.Sub(proof.ended) < ProofLifetime
	saysCurrent := len(page.data) == 0 || page.reset && p.Leader
	return p.replyWithNews(page, func(w *waiter) bool {
		proven := w.number <= proof.accepted
		return proven && justProven || isRecent && (proven || !saysCurrent)
	}), nil
}

// pageBuffers holds the payloads of replies. Only the holders of a turn or a place have one.
var pageBuffers = sync.Pool{New: func() any { return new([]byte) }}

var errOverdue = &protocol.Error{Code: protocol.CodeBusy, Description: "this node is too busy to serve the request in time; retry"}

// await calls acquire until the last request is overdue, and reports whether it has succeeded and any
// request is left. It rejects those whose clients may have left in the meantime: work for them would keep
// an overloaded node from ever serving one that is still there.
func (p *poll) await(acquire func(context.Context) error) bool {
	last := slices.MaxFunc(p.waiting, func(a, b waiter) int { return a.overdue.Compare(b.overdue) })
	ctx, cancel := context.WithDeadline(p.running, last.overdue)
	defer cancel()
	err := acquire(ctx)
	p.collect() // those that have arrived in the meantime share the read
	now := time.Now()
	p.settle(func(w *waiter) bool {
		if now.Before(w.overdue) {
			return false
		}
		p.Reject(w.Caller, errOverdue)
		return true
	})
	return err == nil && len(p.waiting) > 0
}

// startsOver reports whether a page resets clients that had a position.
func (p *poll) startsOver(page *page) bool { return page.reset && p.key.Position != "" }

// replyToExpired sends an empty page to the requests whose time is up.
func (p *poll) replyToExpired(page *page, proof proof) need {
	now, need := time.Now(), needsChange
	var header nats.Header
	p.settle(func(w *waiter) bool {
		w.idle = true
		expired := w.number <= proof.accepted && !proof.began.Before(w.deadline)
		if expired {
			if header == nil {
				header = page.header()
			}
			p.reply(w, header, nil)
		} else if !now.Before(w.deadline) {
			need = needsProof
		}
		return expired
	})
	return need
}

// replyWithNews sends a page to as many requests as one turn allows. Those for which isProven is false
// need a proof first.
func (p *poll) replyWithNews(page *page, isProven func(*waiter) bool) need {
	now, need, replies, bytes := time.Now(), needsNothing, 0, 0
	header, again := page.header(), nats.Header{protocol.HeaderPosition: {p.key.Position}}
	p.settle(func(w *waiter) bool {
		switch {
		case replies == turnReplies || bytes >= turnBytes:
			return false
		case w.idle && now.Sub(w.arrived) > rightsTime:
			p.reply(w, again, nil)
		case !isProven(w):
			need = needsProof
			return false
		case p.reply(w, header, page.data):
			bytes += len(page.data)
			if p.startsOver(page) {
				p.hub.resets.Add(1)
			}
		}
		replies++
		return true
	})
	p.hub.burst.spend(p.running, bytes, p.LinkIsFull)
	return need
}

// reply sends a message, or an error if the NATS server would not accept it.
func (p *poll) reply(w *waiter, header nats.Header, data []byte) (sent bool) {
	if errors.Is(w.Send(header, data), nats.ErrMaxPayload) {
		why := fmt.Sprintf("the next entry is %d bytes, more than this NATS server accepts; raise its max_payload", len(data))
		p.Reject(w.Caller, &protocol.Error{Code: protocol.CodeTooLarge, Description: why})
		return false
	}
	p.hub.replies.Add(1)
	return true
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
	p.hub.waiting.Add(int64(len(kept) - len(p.waiting)))
	clear(p.waiting[len(kept):])
	p.waiting = kept
}

// turnAway replies to idle requests that have no room to wait. After a search they get its position, or each
// retry would search further. Only the next request, which is cheap, then gets the error.
func (p *poll) turnAway(searched bool) error {
	if !searched {
		return errNoRoom
	}
	header := nats.Header{protocol.HeaderPosition: {p.cursor.from.String()}}
	p.settle(func(w *waiter) bool {
		p.reply(w, header, nil)
		return true
	})
	return nil
}

// confirm proves for the waiting requests that the node is current.
func (p *poll) confirm() error {
	began := time.Now()
	if err := p.prove(); err != nil {
		return err
	}
	took := time.Since(began)
	for i := range p.waiting {
		w := &p.waiting[i]
		w.overdue = w.overdue.Add(took) // a distant quorum is no overload
	}
	return nil
}

// catchUp waits for the position. If the node is current without it, that comes from data that the
// cluster has lost, and the client starts over.
func (p *poll) catchUp() error {
	ctx, cancel := context.WithTimeout(p.running, briefLag)
	defer cancel()
	if p.Store.Await(ctx, p.cursor.needs()) == nil {
		return nil
	}
	if err := p.confirm(); err != nil {
		return err
	}
	if p.Store.Applied() < p.cursor.needs() {
		p.cursor.from = nil
	}
	return nil
}

// startWatching registers watchers for exactly the poll's keys. They conflate, because they only have to
// show that something has changed.
func (p *poll) startWatching() error {
	for patterns := range slices.Chunk(strings.Split(p.key.Patterns, "\n"), watcherPatterns) {
		size := len(patterns)
		if size > 1 && fanout.CheckPatterns(patterns...) != nil { // those of one watcher must not overlap
			size = 1
		}
		for group := range slices.Chunk(patterns, size) {
			w, err := p.Store.Watch(p.running, group[0], fanout.WithPatterns(group[1:]...), fanout.WithPolicy(fanout.Conflate))
			if err != nil {
				return err
			}
			wake := p.wake // a watcher that referred to the poll would be in a cycle
			fanout.Internal(private.Key{}).OnReady(w, func() { timing.Wake(wake) })
			p.hub.mu.Lock()
			p.watchers = append(p.watchers, w)
			p.hub.mu.Unlock()
		}
	}
	return nil
}

// leavesGap reports whether a change may have come after the last read, but before a watcher's start.
func (p *poll) leavesGap(w *fanout.Watcher) bool { return w.Start() > p.cursor.from.Revision }

func (p *poll) stopWatching() {
	watchers := p.watchers
	if watchers == nil {
		return
	}
	for _, w := range watchers {
		w.Stop()
	}
	p.hub.mu.Lock()
	p.watchers = nil
	p.hub.mu.Unlock()
}

// sleep waits for a change or for the earliest deadline.
func (p *poll) sleep() error {
	byDeadline := func(a, b waiter) int { return a.deadline.Compare(b.deadline) }
	until := slices.MinFunc(p.waiting, byDeadline).deadline
	p.hub.mu.Lock()
	if len(p.arrivals) > 0 {
		until = slices.MinFunc(append(slices.Clip(p.arrivals), waiter{deadline: until}), byDeadline).deadline
	}
	p.sleepsUntil = until
	p.hub.mu.Unlock()
	timer := time.NewTimer(time.Until(until))
	defer timer.Stop()
	select {
	case <-timer.C:
		p.collect()
		return p.confirm()
	case <-p.wake: // also when the server stops, which closes the watchers
	}
	for _, w := range p.watchers { // only an empty one signals again
		for _, more := w.TryNext(); more; {
			_, more = w.TryNext()
		}
		if w.Err() != nil {
			return p.ErrStopped
		}
	}
	return nil
}
