// Package loops remembers the follow requests of the embedded NATS server's own clients; see ADR 83.
// The node can then reply for another node that has gone, and list who follows which keys.
//
// The table sees requests but no replies, so it holds those that may still be waiting. A request
// that already has its reply can get a second one, which its client ignores.
package loops

import (
	"cmp"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// listedTime is how long a loop stays in the table after its last request.
	listedTime = 10 * time.Minute
	// closedTime replaces it once the connection has closed. It covers the sample of a listing, because
	// a script connects for each request.
	closedTime = 5 * time.Second
	// lateTime is how long a request is kept after its wait. It covers the time to notice that a node
	// has frozen just before it would have replied.
	lateTime = 5 * time.Second

	// A busy loop has hundreds of requests whose wait is not over, of which only the last lacks a reply.
	// But a connection can run identical loops, which show as requests with the same position. So a loop
	// keeps its last keptRequests, and keptPerTwin more for each such twin.
	keptRequests = 8
	keptPerTwin  = 16

	// The table may take this share of the node's memory, and a connection that share of the table.
	memoryShare     = 32
	maxMemory       = 64 << 20
	connectionShare = 8

	// The approximate memory of a loop with its connection, and of a request, apart from their text.
	loopBytes    = 640
	requestBytes = 96
)

// priority is how many quarters of a memory limit may be in use for something to be added.
type priority int64

const (
	forTwins   priority = 2 // requests beyond keptRequests
	forListing priority = 3 // patterns, and loops that are not waiting
	forReplies priority = 4
)

// Table holds the follow requests of one node's clients. Any goroutine may use it.
type Table struct {
	subjects protocol.Subjects
	reserved func(subject string) bool
	limit    int64 // bytes
	seed     maphash.Seed

	rejections atomic.Uint64

	mu          sync.Mutex
	attached    bool // it sees a server's requests
	isOpen      func(connection uint64) bool
	stopping    Replier // set by Stop
	loops       map[loopKey]*loop
	connections map[uint64]*connection // that have a loop
	bytes       int64
	nextDue     time.Time // no request is due earlier; zero if none is released
	omitted     time.Time // when a loop last had no room in the listing
}

// loopKey is a client's ID in the server, and a hash of a subject and patterns.
type loopKey struct{ client, query uint64 }

// connection counts the memory of one client's loops.
type connection struct{ bytes int64 }

// loop stands for all loops on a connection that have the same subject and patterns.
type loop struct {
	connection     *connection
	stale          bool // any node may have its requests, and not only the leader
	listed         bool // there was room for the next fields
	scope, payload string

	position string // of the last request
	arrived  time.Time
	requests []request // oldest first

	twins      int // the highest of its recent requests
	twinsUntil time.Time
}

// request is a follow request that may have no reply yet.
type request struct {
	reply      string
	position   uint64 // a hash
	twins      int    // earlier requests with that position
	arrived    time.Time
	wait       time.Duration
	overdueAge time.Duration // the age at which it has probably been lost

	due time.Time // when to reject it; zero unless it was released
	why reason
}

func (r *request) bytes() int64       { return int64(requestBytes + len(r.reply)) }
func (r *request) expires() time.Time { return r.arrived.Add(r.wait + lateTime) }

func (l *loop) bytes() int64 {
	return int64(loopBytes + len(l.scope) + len(l.payload) + len(l.position))
}

// New returns an empty table for a node that may use so many bytes of memory.
func New(subjects protocol.Subjects, memory int64) *Table {
	return &Table{
		subjects:    subjects,
		reserved:    protocol.Reserved(subjects),
		limit:       min(memory/memoryShare, maxMemory),
		seed:        maphash.MakeSeed(),
		loops:       make(map[loopKey]*loop),
		connections: make(map[uint64]*connection),
	}
}

// add records a request, as far as there is room. If the node is stopping, it returns the connection
// on which to reject the request instead.
func (t *Table) add(client uint64, m *message, now time.Time) (stopping Replier) {
	key := loopKey{client, maphash.String(t.seed, m.subject) ^ 31*maphash.Bytes(t.seed, m.payload)}
	r := request{reply: m.reply, position: maphash.Bytes(t.seed, m.position), arrived: now, wait: m.wait, overdueAge: maxOverdue}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopping != nil {
		return t.stopping
	}
	l := t.loopOf(key, m, r.bytes())
	if l == nil || !l.listed {
		t.omitted = now
	}
	if l == nil {
		return nil
	}
	if string(m.position) != l.position {
		r.overdueAge = min(minOverdue+2*min(now.Sub(l.arrived), maxOverdue), maxOverdue)
		t.charge(l, int64(len(m.position)-len(l.position)))
		l.position = string(m.position)
	}
	l.arrived = now
	t.expire(l, now)
	l.countTwins(&r)
	l.requests = append(l.requests, r)
	t.charge(l, r.bytes())
	for len(l.requests) > 1 && !t.mayKeepAll(l) {
		t.dropOldest(l)
	}
	if !t.hasRoom(l.connection, forReplies, 0) { // its position or its reply subject has grown
		t.remove(key, l)
		t.omitted = now
	}
	return nil
}

// loopOf returns the loop of a message, and adds it if it is new. It returns nil if there is no room
// for it and so many more bytes.
func (t *Table) loopOf(key loopKey, m *message, more int64) *loop {
	l := t.loops[key]
	if l == nil {
		c := cmp.Or(t.connections[key.client], new(connection))
		if !t.hasRoom(c, forReplies, loopBytes+int64(len(m.position))+more) {
			return nil
		}
		l = &loop{connection: c, stale: m.stale}
		t.connections[key.client], t.loops[key] = c, l
		t.charge(l, l.bytes())
	}
	if text := int64(len(m.scope) + len(m.payload)); !l.listed && t.hasRoom(l.connection, forListing, text) {
		l.listed, l.scope, l.payload = true, m.scope, string(m.payload)
		t.charge(l, text)
	}
	return l
}

// countTwins sets the twins of the loop's next request, and the loop's own.
func (l *loop) countTwins(r *request) {
	for _, earlier := range l.requests[max(0, len(l.requests)-keptRequests):] {
		if earlier.position == r.position {
			r.twins = min(earlier.twins+1, len(l.requests))
		}
	}
	if r.twins >= l.twins || r.arrived.After(l.twinsUntil) {
		l.twins, l.twinsUntil = r.twins, r.expires()
	}
}

func (t *Table) mayKeepAll(l *loop) bool {
	if len(l.requests) <= keptRequests {
		return t.hasRoom(l.connection, forReplies, 0)
	}
	return len(l.requests) <= keptRequests+keptPerTwin*l.twins && t.hasRoom(l.connection, forTwins, 0)
}

func (t *Table) hasRoom(c *connection, p priority, bytes int64) bool {
	limit := t.limit / 4 * int64(p)
	return t.bytes+bytes <= limit && c.bytes+bytes <= limit/connectionShare
}

func (t *Table) charge(l *loop, bytes int64) {
	l.connection.bytes += bytes
	t.bytes += bytes
}

// expire drops a loop's oldest requests while their time is up.
func (t *Table) expire(l *loop, now time.Time) {
	for len(l.requests) > 0 && now.After(l.requests[0].expires()) {
		t.dropOldest(l)
	}
}

func (t *Table) dropOldest(l *loop) {
	t.charge(l, -l.requests[0].bytes())
	l.requests[0] = request{}
	if l.requests = l.requests[1:]; len(l.requests) == 0 {
		l.requests = nil // frees the array
	}
}

func (t *Table) remove(key loopKey, l *loop) {
	for len(l.requests) > 0 {
		t.dropOldest(l)
	}
	t.charge(l, -l.bytes())
	delete(t.loops, key)
	if l.connection.bytes == 0 {
		delete(t.connections, key.client)
	}
}

// sweep removes the loops that have ended. If room is short, that includes all that are not waiting.
func (t *Table) sweep(now time.Time) {
	quiet, isOpen := t.sweepOpen(now)
	// The server is asked without t.mu, which its readers wait for.
	closed := slices.DeleteFunc(quiet, func(key loopKey) bool { return isOpen(key.client) })
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range closed {
		if l := t.loops[key]; l != nil && l.arrived.Before(now) { // a new server reuses the IDs
			t.remove(key, l)
		}
	}
}

// sweepOpen is the part of a sweep that applies even to open connections. It returns the other quiet loops.
func (t *Table) sweepOpen(now time.Time) (quiet []loopKey, isOpen func(connection uint64) bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, l := range t.loops {
		age := now.Sub(l.arrived)
		if age <= closedTime { // its next request will expire the old ones
			continue
		}
		t.expire(l, now)
		switch {
		case age > listedTime:
			t.remove(key, l)
		case len(l.requests) == 0 && !t.hasRoom(l.connection, forListing, 0):
			t.remove(key, l)
			t.omitted = now
		default:
			quiet = append(quiet, key)
		}
	}
	return quiet, t.isOpen
}

// Loop describes the follow loops on one connection that have the same subject and patterns.
type Loop struct {
	Connection     uint64 // the client's ID in the server
	Scope, Payload string // the end of the subject, and the patterns; both are unchecked
	Position       string // of the last request; also unchecked
	Arrived        time.Time
	Count          int // the requests that seem to be waiting at that position, but at least 1
}

// List returns the loops, and whether that includes all of the last ten minutes.
func (t *Table) List(now time.Time) (loops []Loop, complete bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for key, l := range t.loops {
		if l.listed {
			loops = append(loops, Loop{key.client, l.scope, l.payload, l.position, l.arrived, max(1, t.waiting(l, now))})
		}
	}
	return loops, t.attached && now.Sub(t.omitted) > listedTime
}

// waiting counts the requests at a loop's position whose wait, which can end an eighth early, is not
// over.
func (t *Table) waiting(l *loop, now time.Time) (n int) {
	position := maphash.String(t.seed, l.position)
	for _, r := range l.requests {
		if r.position == position && now.Sub(r.arrived) < r.wait-r.wait/8 {
			n++
		}
	}
	return n
}
