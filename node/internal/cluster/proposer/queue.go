package proposer

import (
	"container/list"
	"fmt"
	"iter"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/node/internal/errs"
)

const (
	// Limits on the waiting writes of one sender. Only a NATS request is cheap to reject: a publisher
	// would not learn of it, and other callers hold their writes anyway.
	maxRequests = 4096
	maxWaiting  = 1 << 19

	waiterBytes = 768 // the memory of a waiting write, besides its operations
)

var errQueueFull = fmt.Errorf("%w: this client's writes arrive faster than the cluster commits them; retry later", errs.ErrBusy)

// queue lets senders take turns in front of Raft; see ADR 77. Each sender has a lane, which keeps
// its writes in order. The first write of a lane starts once
//
//   - its sender has less than its share in flight (share.go),
//   - no earlier write to one of its keys is waiting in another lane, and
//   - all senders together have less than maxInFlight.
//
// No writes can wait for each other in a circle, because the oldest is always first in its lane.
//
// A write that need not wait is proposed by its caller. The others are proposed by one goroutine,
// and count as waiting until Raft has them, so that no later write can pass them on the way.
type queue struct {
	propose func(fsm.Command) pending
	memory  int64 // for the writes that wait for the NATS service
	spare   int64 // for publishes, before they take any of that

	proposing atomic.Int32 // the callers that have a turn, and have yet to pass their write to Raft

	mu       sync.Mutex
	lanes    map[string]*lane   // of the senders that have a write waiting or in flight
	ready    list.List          // the lanes whose first write needs only room in Raft, in turn
	newest   map[string]newest  // for each key that a waiting write has
	requests map[string]*waiter // the waiting writes that a retry can share, by request ID
	held     int64              // of memory
	inFlight int64              // by weight
	crowded  bool               // the newest write did not find Raft empty
	pace     pace
	running  bool // see [queue.run]
	closed   bool
}

// lane holds the writes of one sender.
type lane struct {
	sender      string
	first, last *waiter
	waiting     int
	held        int64 // of [queue.spare] and [queue.memory]
	inFlight    int64 // by weight
	share       int64 // see [pace.allows]
	full        bool  // a small write was rejected, and none has left since
	scheduled   bool  // it is in [queue.ready], or its first write is being proposed or is blocked
}

// waiter is a write that waits for its turn.
type waiter struct {
	command fsm.Command
	started func(pending) // nil if the caller has withdrawn the write
	held    int64

	lane    *lane
	next    *waiter
	after   []*waiter // earlier writes to its keys, in other lanes
	blocks  []*lane   // lanes whose first write waits for this one
	retries []chan<- pending
	chosen  bool // it is being proposed, or has been
	gone    bool // it has left its lane
}

// newest holds the newest waiting writes that have one key.
type newest struct {
	write  *waiter
	change *waiter // leaves out those that only check the key, so it may be nil
}

// turn is a write's part of what is in flight.
type turn struct {
	queue  *queue
	lane   *lane
	weight int64
	began  time.Time
}

func newQueue(propose func(fsm.Command) pending, memory, spare int64) *queue {
	return &queue{propose: propose, memory: memory, spare: spare, lanes: make(map[string]*lane)}
}

// keysOf yields the keys of a command, each with its operation.
func keysOf(c *fsm.Command) iter.Seq2[string, fsm.CommandOp] {
	return func(yield func(string, fsm.CommandOp) bool) {
		if c.Batch == nil {
			yield(c.Key, c.Op)
		}
		for i := range c.Batch {
			if !yield(c.Batch[i].Key, c.Batch[i].Op) {
				return
			}
		}
	}
}

// try proposes a write, unless it has to wait.
func (q *queue) try(sender string, c *fsm.Command) (p pending, ok bool) {
	q.mu.Lock()
	l := q.lanes[sender]
	if q.inFlight >= maxInFlight || q.ready.Len() > 0 || l != nil && (l.first != nil || !q.pace.allows(l)) || q.touchesWaiting(c) {
		q.mu.Unlock()
		return p, false
	}
	t := q.take(q.laneOf(sender), c)
	q.proposing.Add(1)
	defer q.proposing.Add(-1)
	q.mu.Unlock()
	p = q.propose(*c)
	p.turn = t
	return p, true
}

// conflicts reports whether a change to one of a renewal's keys is waiting. A check does not count,
// because a renewal keeps the key's revision.
func (q *queue) conflicts(c *fsm.Command) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	for key := range keysOf(c) {
		if q.newest[key].change != nil {
			return true
		}
	}
	return false
}

// add makes a write wait. Another goroutine calls started once it has proposed the write, or with
// [errs.ErrNotLeader] and without a turn if the term ends first.
//
// Unless its caller blocks in the meantime, the write counts toward the queue's memory. A lane may
// take most of what the others leave, but never all of it.
func (q *queue) add(sender string, c fsm.Command, blocks bool, started func(pending)) (*waiter, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		return nil, errs.ErrNotLeader
	}
	l := q.laneOf(sender)
	var held int64
	full := l.waiting >= maxWaiting
	if !blocks {
		held = waiterBytes + sizeOf(&c)
		own, others := q.charge(l, l.held+held), q.held-q.charge(l, l.held)
		full = full || sender != service.Publishers && l.waiting >= maxRequests || q.held > 0 && own > 0 && own > 8*(q.memory-others-own)
	}
	if full {
		l.full = l.full || l.first != nil && held <= 2*waiterBytes
		q.schedule(l)
		return nil, errQueueFull
	}
	w := &waiter{command: c, started: started, held: held, lane: l}
	if q.newest == nil {
		q.newest, q.requests = make(map[string]newest), make(map[string]*waiter)
	}
	for key, op := range keysOf(&c) {
		n := q.newest[key]
		if n.write != nil && n.write.lane != l {
			w.after = append(w.after, n.write)
		}
		if n.write = w; op != fsm.CommandCheck && op != fsm.CommandUnchanged {
			n.change = w
		}
		q.newest[key] = n
	}
	if !blocks && c.RequestID != "" {
		q.requests[c.RequestID] = w
	}
	if l.first == nil {
		l.first = w
	} else {
		l.last.next = w
	}
	l.last, l.waiting = w, l.waiting+1
	q.hold(l, held)
	q.schedule(l)
	return w, nil
}

// withdraw cancels a waiting write, or returns false if it is too late for that. The write stays in
// its lane without its values, because later ones rely on its place in the order.
func (q *queue) withdraw(w *waiter) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if w.chosen {
		return false
	}
	keys := make([]fsm.Command, 0, 1)
	for key := range keysOf(&w.command) {
		keys = append(keys, fsm.Command{Key: key})
	}
	w.command, w.started = fsm.Command{Batch: keys}, nil
	q.schedule(w.lane)
	return true
}

// join returns a channel for the proposal of the waiting write that c retries, or nil if there is
// none.
func (q *queue) join(c fsm.Command) <-chan pending {
	q.mu.Lock()
	defer q.mu.Unlock()
	w := q.requests[c.RequestID]
	if w == nil || !sharesWindow(c.Window, w.command.Window) {
		return nil
	}
	if c.Window = w.command.Window; !reflect.DeepEqual(c, w.command) {
		return nil
	}
	proposed := make(chan pending, 1)
	w.retries = append(w.retries, proposed)
	return proposed
}

// leave ends a turn. measured says that the write has been through Raft.
func (t turn) leave(measured bool) {
	q, l := t.queue, t.lane
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	l.inFlight, q.inFlight = l.inFlight-t.weight, q.inFlight-t.weight
	if measured {
		q.pace.observe(t, time.Since(t.began), !q.crowded)
	}
	q.schedule(l)
}

// publishes returns the backlog of the writes without a reply subject. It is long well before it is
// full, because each node passes on a window of them before it learns of that.
func (q *queue) publishes() service.Backlog {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch l := q.lanes[service.Publishers]; {
	case l == nil || l.waiting == 0:
		return service.NoBacklog
	case l.full:
		return service.FullBacklog
	case l.waiting > maxWaiting/8 || l.held > q.memory/4:
		return service.LongBacklog
	}
	return service.ShortBacklog
}

// close rejects the writes that are waiting, and those that would have to.
func (q *queue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	for _, l := range q.lanes {
		q.schedule(l)
	}
}

// run proposes the first write of each ready lane in turn, until none is left or Raft is full.
func (q *queue) run() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.canRun() {
		l := q.ready.Remove(q.ready.Front()).(*lane)
		w, p := l.first, pending{err: errs.ErrNotLeader}
		w.chosen = true
		if started := w.started; started != nil {
			var t turn
			if !q.closed {
				t = q.take(l, &w.command)
			}
			q.mu.Unlock()
			if t.queue != nil {
				p = q.propose(w.command)
				p.turn = t
			}
			started(p)
			q.mu.Lock()
		}
		q.remove(w, p)
	}
	q.running = false
}

// The caller of the remaining methods must hold q.mu.

func (q *queue) canRun() bool { return q.ready.Len() > 0 && (q.inFlight < maxInFlight || q.closed) }

// charge returns how much of q.memory a lane takes if it holds this many bytes.
func (q *queue) charge(l *lane, held int64) int64 {
	if l.sender == service.Publishers {
		return max(held-q.spare, 0)
	}
	return held
}

// hold adds to the bytes that a lane holds.
func (q *queue) hold(l *lane, bytes int64) {
	q.held += q.charge(l, l.held+bytes) - q.charge(l, l.held)
	l.held += bytes
}

func (q *queue) touchesWaiting(c *fsm.Command) bool {
	if q.newest == nil {
		return false
	}
	for key := range keysOf(c) {
		if q.newest[key].write != nil {
			return true
		}
	}
	return false
}

func (q *queue) laneOf(sender string) *lane {
	l := q.lanes[sender]
	if l == nil {
		l = &lane{sender: sender, share: minShare}
		q.lanes[sender] = l
	}
	if len(q.lanes) > 1 {
		q.pace.noteCompany()
	}
	return l
}

func (q *queue) take(l *lane, c *fsm.Command) turn {
	t := turn{queue: q, lane: l, weight: weightOf(c), began: time.Now()}
	q.crowded = q.inFlight > 0
	l.inFlight, q.inFlight = l.inFlight+t.weight, q.inFlight+t.weight
	return t
}

// remove takes the first write out of its lane, and passes its proposal to its retries.
func (q *queue) remove(w *waiter, p pending) {
	l := w.lane
	l.first, l.waiting, l.full = w.next, l.waiting-1, false
	q.hold(l, -w.held)
	for key := range keysOf(&w.command) {
		switch n := q.newest[key]; w {
		case n.write:
			delete(q.newest, key)
		case n.change:
			q.newest[key] = newest{write: n.write}
		}
	}
	if q.requests[w.command.RequestID] == w {
		delete(q.requests, w.command.RequestID)
	}
	if len(q.newest) == 0 { // a map keeps the memory of its largest size
		q.newest, q.requests = nil, nil
	}
	p.turn = turn{}
	for _, retry := range w.retries {
		retry <- p
	}
	unblocked := append(w.blocks, l)
	*w = waiter{chosen: true, gone: true}
	for _, l := range unblocked {
		l.scheduled = false
		q.schedule(l)
	}
}

// schedule decides what a lane waits for, after anything has changed.
func (q *queue) schedule(l *lane) {
	switch w := l.first; {
	case l.scheduled:
	case w == nil:
		if l.inFlight == 0 {
			delete(q.lanes, l.sender)
		}
	case w.started == nil || q.closed || q.pace.allows(l):
		l.scheduled = true
		for len(w.after) > 0 && w.after[0].gone {
			w.after = w.after[1:]
		}
		if len(w.after) > 0 {
			w.after[0].blocks = append(w.after[0].blocks, l)
		} else {
			q.ready.PushBack(l)
		}
	}
	if !q.running && q.canRun() {
		q.running = true
		go q.run()
	}
}
