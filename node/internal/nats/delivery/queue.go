package delivery

import (
	"bytes"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
)

// queueSlice is how long a queue runs before other goroutines get its core.
const queueSlice = 300 * time.Microsecond

// queue passes held messages to the sockets, one client after the other. Its goroutine runs only
// while a client waits. It never waits for a socket.
type queue struct {
	started chan struct{} // one slot; the writer that has the turn is awake

	mu             sync.Mutex
	waiting        []*writer
	pushed, served uint64 // equal unless the goroutine runs
	progress       sync.Cond
}

func newQueue() *queue {
	q := &queue{started: make(chan struct{}, 1)}
	q.progress.L = &q.mu
	return q
}

func (q *queue) push(w *writer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pushed == q.served {
		go q.run()
	}
	q.waiting = append(q.waiting, w)
	q.pushed++
}

// wait returns once the writers that are in the queue have been served. The caller must hold no
// client's lock.
func (q *queue) wait() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for goal := q.pushed; q.served < goal; {
		q.progress.Wait()
	}
}

func (q *queue) run() {
	b := batches.Get().(*batch)
	defer batches.Put(b)
	yieldAt := time.Now().Add(queueSlice)
	for round := q.next(nil); len(round) > 0; round = q.next(round) {
		for _, w := range round {
			if serve(w, b) {
				<-q.started
			}
			if now := time.Now(); now.After(yieldAt) {
				runtime.Gosched()
				yieldAt = time.Now().Add(max(queueSlice, time.Since(now))) // at least half of a core, however busy that is
			}
		}
		b.messages = nil // they would keep all later ones in memory
	}
}

// next counts a round as served, and returns the writers that have lined up in the meantime.
func (q *queue) next(done []*writer) (round []*writer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.served += uint64(len(done))
	q.progress.Broadcast()
	clear(done)
	round, q.waiting = q.waiting, done[:0]
	return round
}

// serve writes a client's held messages if that cannot block. Otherwise it gives the turn to the
// client's goroutine, and reports that. Waiting until that has started keeps thousands of them from
// crowding out Raft.
func serve(w *writer, b *batch) (gaveTurn bool) {
	c := w.client
	w.serving.Lock()
	defer w.serving.Unlock()
	c.Lock()
	defer c.Unlock()
	w.queued = false
	w.stopTailing()
	switch socket := w.socket(); {
	case w.heldBytes == 0: // the goroutine has taken them with a reply
	case socket != nil && !c.Closed():
		text := b.join(w)
		w.forgetHeld()
		*c.Pending() -= int64(len(text)) // so that further messages are held
		c.Unlock()                       // or each delivery would wait for some client's write
		rest := text[tcpsock.WriteNow(socket, text):]
		c.Lock()
		if len(rest) > 0 {
			*c.Pending() += int64(len(rest))
			w.release()
			w.putBack(bytes.Clone(rest))
			c.Wake()
		}
	default:
		w.hasTurn = true
		c.Wake()
	}
	return w.hasTurn
}

// batch is the text of several messages. The clients of a round mostly hold the same ones.
type batch struct {
	messages []span
	text     []byte
}

var batches = sync.Pool{New: func() any { return new(batch) }}

// join returns the text of a writer's held messages, which is valid until the next call.
func (b *batch) join(w *writer) []byte {
	if only := w.held[0].first; int64(len(only.text)) == w.heldBytes {
		return only.text
	}
	if !slices.Equal(b.messages, w.held) {
		b.messages, b.text = append(b.messages[:0], w.held...), w.appendHeld(b.text[:0])
	}
	return b.text
}
