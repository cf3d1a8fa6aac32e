package broker

import (
	"bytes"
	"context"
	"crypto/tls"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const (
	minCrowd    = 750                    // with fewer clients, the queue costs more than it saves
	crowdPeriod = time.Second            // between searches for new clients
	replyTime   = 100 * time.Millisecond // how long after its last request a client skips the queue
	queueSlice  = 300 * time.Microsecond // how long a queue runs before other goroutines get the core
	fullWrite   = 32 << 10               // a larger write saves no CPU time, and costs memory
	smallWrite  = 4 << 10                // larger messages and buffers are not worth combining
	maxMerged   = 512 << 10              // the least to which nats-server applies one write deadline
)

// queuedVersion is the release of nats-server whose writer [queuedLock] was checked against. With
// any other, nothing is queued.
const queuedVersion = "2.15.3"

// queueWriters puts the writers of a crowd's connections in queues, one for every second core,
// until ctx is done.
//
// nats-server has a writer goroutine per connection, and wakes it for every message. With thousands
// of subscribers, Raft and the goroutine that delivers the events wait behind all of those. The
// latter then delivers only a few events before it is preempted again, so each write carries only a
// few, however many are waiting. A queued writer sleeps instead, and its events add up to one
// write.
//
// A queue only delays writes, and has no effect once it is empty. A client that does not read
// cannot block it. A deliberate burst, such as an import, waits for the writers; see
// [queuedLock.Lock] and ADR 59.
func (b *Broker) queueWriters(ctx context.Context) {
	queues := runtime.GOMAXPROCS(0) / 2 // a single core already runs the writers in turn
	for c := newCrowd(b, queues); c != nil && lifecycle.Tick(ctx, crowdPeriod); {
		if c.server != b.Server() {
			c = newCrowd(b, queues)
		}
		c.update(minCrowd)
	}
}

// crowd assigns the embedded server's clients to queues.
type crowd struct {
	broker *Broker
	server NATSServer
	queues []*writerQueue

	lastID     *uint64 // the server's, which it raises atomically for each connection
	done, seen uint64  // each ID is tried twice, because a client gets it before the server lists the client
}

// newCrowd returns nil if there are no queues, or if nats-server is not [queuedVersion].
func newCrowd(b *Broker, queues int) *crowd {
	s := b.Server()
	c := &crowd{broker: b, server: s, lastID: privateField[uint64](s, "gcid")}
	if server.VERSION != queuedVersion || c.lastID == nil || queues == 0 {
		return nil
	}
	for range queues {
		c.queues = append(c.queues, newWriterQueue())
	}
	return c
}

// update adds new clients to the queues. While the server has fewer than least clients, it adds
// none, and all writers skip their queue.
func (c *crowd) update(least int) {
	s := c.server.(*server.Server)
	clients := s.NumClients()
	var full int64
	if clients >= least {
		full = fullWriteFor(clients, c.broker.backlogBudget.Load())
	}
	for _, q := range c.queues {
		q.full.Store(full)
	}
	if full == 0 {
		return
	}
	last := atomic.LoadUint64(c.lastID)
	for id := c.done + 1; id <= last; id++ {
		if client := s.GetClient(id); client != nil { // never a route or a leaf node
			c.queues[id%uint64(len(c.queues))].add(client)
		}
	}
	c.done, c.seen = c.seen, last
}

// fullWriteFor returns how many bytes a client may collect in a queue. All clients together stay
// well below the budget, if there is one, because package uplink would disconnect them
// although they keep up.
func fullWriteFor(clients int, budget int64) int64 {
	if budget == 0 {
		return fullWrite
	}
	return min(fullWrite, budget/4/int64(clients))
}

// writerQueue lets writers start one after the other, in the order in which they were woken.
type writerQueue struct {
	turn    chan struct{} // one slot; unlike a mutex, it keeps the order
	yieldAt time.Time     // guarded by turn

	full     atomic.Int64 // see fullWriteFor; 0 while there is no crowd
	overfull atomic.Bool  // a writer has collected more than that while it waited
	brake    sync.Mutex   // held by the writer that waits with its client's lock
}

func newWriterQueue() *writerQueue { return &writerQueue{turn: make(chan struct{}, 1)} }

// wait returns when it is the caller's turn. It has already passed the turn on, so a write may
// block. Nobody takes a lock during a turn, so the caller may hold one.
func (q *writerQueue) wait() {
	q.turn <- struct{}{}
	if now := time.Now(); now.After(q.yieldAt) {
		runtime.Gosched()                                            // meanwhile, the other woken writers line up
		q.yieldAt = time.Now().Add(max(queueSlice, time.Since(now))) // at least half of a core, however busy that is
	}
	<-q.turn
}

// add makes a client's writer use the queue from now on. It skips in-process clients, which include
// the node's own.
//
// WORKAROUND(nats-io/nats-server): remove when it limits its running writers. It has no hook, so
// this replaces the condition on which the writer sleeps. TestQueuedWriter pins the fields, and
// TestQueuedVersion the version.
func (q *writerQueue) add(client any) {
	l := &queuedLock{
		queue:    q,
		client:   privateField[sync.RWMutex](client, "mu"),
		conn:     privateField[net.Conn](client, "nc"),
		lastRead: privateField[time.Time](client, "lastIn"),
		buffers:  privateField[net.Buffers](client, "out", "nb"),
		backlog:  privateField[int64](client, "out", "pb"),
		messages: privateField[int64](client, "outMsgs"),
		bytes:    privateField[int64](client, "outBytes"),
	}
	wakeup, inProcess := privateField[*sync.Cond](client, "out", "sg"), privateField[bool](client, "iproc")
	if l.client == nil || l.conn == nil || l.lastRead == nil || l.buffers == nil || l.backlog == nil || l.messages == nil ||
		l.bytes == nil || wakeup == nil || inProcess == nil || *inProcess {
		return
	}
	l.client.Lock()
	defer l.client.Unlock()
	if old := *wakeup; old != nil && old.L == l.client { // neither closed nor added before
		l.lastMessages, l.lastBytes = *l.messages, *l.bytes
		*wakeup = sync.NewCond(l)
		old.Signal()
	}
}

// queuedLock is a client's lock as its writer takes it after being woken, and before it collects
// the backlog.
//
// It relies on these properties of nats-server:
//   - Only writeLoop waits on out.sg, and that field is used only under the client's lock.
//   - After every wait, writeLoop checks whether the client is closed, and flushes the whole
//     backlog. No signal is needed while the writer is in the queue, so none can be lost.
//   - flushOutbound and the WebSocket framing accept empty buffers, and buffers that come from no
//     pool.
type queuedLock struct {
	queue *writerQueue

	client   *sync.RWMutex // guards the client's other fields
	conn     *net.Conn
	lastRead *time.Time
	buffers  *net.Buffers
	backlog  *int64 // bytes that wait
	messages *int64 // all that were ever added to the backlog
	bytes    *int64 // of those messages

	lastMessages, lastBytes int64 // when Lock last returned
	behind                  bool  // it returned with a batch
	lastBuffers             int   // after the last turn
}

// Lock waits for the writer's turn, unless that would only add latency: if the client expects a
// reply, gets large messages or one at a time, or already has enough for a full write.
//
// If backlogs grow large in the queue, one writer keeps its client's lock while it waits. That
// stops the delivery of events, also from a route, until the writers before it have started. The
// events then wait in one copy, instead of one per subscriber.
func (l *queuedLock) Lock() {
	q := l.queue
	l.client.Lock()
	replying := time.Since(*l.lastRead) < replyTime
	switch {
	case replying || !l.behind && !l.hasBatch():
	case q.overfull.Load() && q.brake.TryLock():
		q.wait()
		q.overfull.Store(false)
		q.brake.Unlock()
	case *l.backlog < q.full.Load():
		*l.buffers = slices.Grow(*l.buffers, l.lastBuffers) // otherwise the goroutine that delivers events grows it several times
		l.client.Unlock()
		q.wait()
		l.client.Lock()
		l.lastBuffers = len(*l.buffers)
		if *l.backlog > q.full.Load() {
			q.overfull.Store(true)
		}
	}
	l.behind = !replying && l.hasBatch()
	l.lastMessages, l.lastBytes = *l.messages, *l.bytes
	l.mergeBuffers()
}

func (l *queuedLock) Unlock() { l.client.Unlock() }

// hasBatch reports whether the client has got several small messages since Lock last returned.
func (l *queuedLock) hasBatch() bool {
	messages := *l.messages - l.lastMessages
	return messages > 1 && *l.bytes-l.lastBytes <= messages*smallWrite
}

// mergeBuffers copies a TLS client's backlog into one buffer. nats-server keeps small messages in
// buffers of 512 bytes, and each would take a record and a system call. WebSocket frames are added
// later.
func (l *queuedLock) mergeBuffers() {
	buffers := *l.buffers
	if _, secure := (*l.conn).(*tls.Conn); !secure || len(buffers) < 2 || *l.backlog > int64(min(maxMerged, len(buffers)*smallWrite)) {
		return
	}
	merged := bytes.Join(buffers, nil)
	for i := range buffers {
		buffers[i] = buffers[i][:0] // sends nothing, and still returns to nats-server's pool
	}
	*l.buffers = append(buffers, merged)
}
