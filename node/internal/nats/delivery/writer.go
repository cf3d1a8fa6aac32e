package delivery

import (
	"bytes"
	"crypto/tls"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/network/tcpsock"
	"github.com/watchcast/watchcast/node/internal/nats/unexported"
)

// The capacities of nats-server's buffers.
const (
	smallBuffer  = 512
	mediumBuffer = 4 << 10
	largeBuffer  = 64 << 10
)

// maxDirect is the most that a writer copies into one write. nats-server applies one write deadline
// to at least that much.
const maxDirect = 512 << 10

// writer stands in for the lock of the condition on which a client's writer goroutine sleeps, so it
// runs whenever that goroutine falls asleep or wakes.
//
// It writes small backlogs itself. nats-server's flush has an array of 24 kB on its stack, which each
// connection would keep. With TLS, it also sends a record for each buffer of 512 bytes.
type writer struct {
	owner   *Groups
	client  unexported.Client
	queue   *queue
	serving sync.Mutex // held while the queue writes, which keeps the goroutine from waking

	// The client's lock guards these.
	held      []span     // the start of the backlog; empty unless asleep
	tailing   *recipient // whose stream extends the last span, or nil
	heldBytes int64
	asleep    bool
	queued    bool
	hasTurn   bool // the queue waits for the goroutine to wake
	nested    bool // Lock itself is waiting
	dropped   bool // as too slow, which nats-server may not have noticed yet
}

// adopt installs a writer, unless the client has one. It leaves a client to nats-server whose
// goroutine may be waking, which takes a client that sends something before it logs in.
func adopt(owner *Groups, c unexported.Client, q *queue) {
	c.Lock()
	defer c.Unlock()
	if c.InProcess() || c.Closed() || *c.Pending() != 0 || writerOf(c) != nil {
		return
	}
	c.Wakeup().L = &writer{owner: owner, client: c, queue: q} // waking the goroutine for a new condition would run nats-server's flush
}

// writerOf returns a client's writer, or nil. The caller holds the client's lock.
func writerOf(c unexported.Client) (w *writer) {
	if wakeup := c.Wakeup(); wakeup != nil {
		w, _ = wakeup.L.(*writer)
	}
	return w
}

// Unlock runs when the goroutine falls asleep.
func (w *writer) Unlock() {
	w.asleep = true
	w.client.Unlock()
}

// Lock runs when the goroutine wakes. It keeps flushing and sleeping, and returns only when
// nats-server has to take over.
func (w *writer) Lock() {
	c := w.lockClient()
	if !w.serving.TryLock() {
		c.Unlock()
		w.serving.Lock()
		c.Lock()
	}
	w.serving.Unlock()
	w.stopTailing()
	w.asleep = false
	if w.hasTurn {
		w.hasTurn = false
		w.queue.started <- struct{}{}
	}
	if w.nested {
		return
	}
	for !c.Closed() {
		if *c.Pending() == 0 {
			w.nested = true
			c.Wakeup().Wait()
			w.nested = false
		} else if !w.flush() {
			break
		}
	}
	w.release()
}

// lockClient is the goroutine's first use of the writer. Only the signal that has woken it orders that
// after [adopt], and the race detector does not know about signals.
//
//go:norace
func (w *writer) lockClient() unexported.Client {
	w.client.Lock()
	return w.client
}

// add appends a message to the backlog, and reports whether it is held. The caller holds the client's
// lock, as for all the following methods.
func (w *writer) add(m *message) (held bool) {
	c, size := w.client, int64(len(m.text))
	held = w.asleep && *c.Pending() == w.heldBytes
	switch {
	case held:
		w.held, w.heldBytes = append(w.held, span{m, m.next}), w.heldBytes+size
		if !w.queued {
			w.queued = true
			w.queue.push(w)
		}
	case w.dropped:
		return false
	case *c.Pending()+size > c.MaxPending():
		w.dropped = true
		w.owner.dropped.Add(1)
		c.DropAsSlow()
		return false
	default:
		*c.Buffers() = appendCopy(*c.Buffers(), m.text)
		c.Wake()
	}
	*c.Pending() += size
	return held
}

// stopTailing adds the messages that a tailed stream has gained to the held ones.
func (w *writer) stopTailing() {
	if s := w.tailing; s != nil {
		last := &w.held[len(w.held)-1]
		gained := s.stopTailing(last.end)
		last.end, w.tailing = gained.end, nil
		w.heldBytes += gained.bytes()
		*w.client.Pending() += gained.bytes()
	}
}

// appendCopy adds text to a backlog in buffers like nats-server's, which applies each write deadline
// to a fixed number of them.
func appendCopy(buffers net.Buffers, text []byte) net.Buffers {
	for len(text) > 0 {
		last := len(buffers) - 1
		if last < 0 || len(buffers[last]) == cap(buffers[last]) {
			capacity := largeBuffer
			if len(text) <= smallBuffer {
				capacity = smallBuffer
			} else if len(text) <= mediumBuffer {
				capacity = mediumBuffer
			}
			buffers, last = append(buffers, make([]byte, 0, capacity)), last+1
		}
		n := min(len(text), cap(buffers[last])-len(buffers[last]))
		buffers[last], text = append(buffers[last], text[:n]...), text[n:]
	}
	return buffers
}

// appendHeld appends the text of the held messages.
func (w *writer) appendHeld(text []byte) []byte {
	text = slices.Grow(text, int(w.heldBytes))
	for _, s := range w.held {
		for m := s.first; m != s.end; m = m.next {
			text = append(text, m.text...)
		}
	}
	return text
}

// forgetHeld drops the held messages, and the room that a past burst needed.
func (w *writer) forgetHeld() {
	if cap(w.held) > 16*max(1, len(w.held)) {
		w.held = nil
	}
	clear(w.held)
	w.held, w.heldBytes = w.held[:0], 0
}

// release copies the held messages to nats-server's buffers.
func (w *writer) release() {
	w.stopTailing()
	if w.heldBytes > 0 {
		w.putBack(w.appendHeld(nil))
		w.forgetHeld()
	}
}

// putBack makes text the first of nats-server's buffers. It already counts as pending.
func (w *writer) putBack(text []byte) {
	*w.client.Buffers() = slices.Insert(*w.client.Buffers(), 0, text)
}

// socket returns the client's connection if that takes the backlog as it is, and without blocking.
// A reload can adopt a client before its TLS handshake, so this is not known earlier.
func (w *writer) socket() (conn *net.TCPConn) {
	if tcpsock.WritesNow {
		conn, _ = w.client.Stream().(*net.TCPConn)
	}
	return conn
}

// scratch holds buffers for one write.
var scratch = sync.Pool{New: func() any { return new([]byte) }}

// flush writes the backlog on the client's goroutine, and reports whether it could. It leaves large
// messages to nats-server, which recycles their buffers.
func (w *writer) flush() bool {
	c, buffers := w.client, w.client.Buffers()
	socket := w.socket()
	secure, _ := c.Stream().(*tls.Conn)
	if socket == nil && secure == nil || *c.Pending() > maxDirect ||
		slices.ContainsFunc(*buffers, func(b []byte) bool { return cap(b) > mediumBuffer }) {
		return false
	}
	reused := scratch.Get().(*[]byte)
	defer scratch.Put(reused)
	text := w.appendHeld((*reused)[:0])
	w.forgetHeld()
	for _, b := range *buffers {
		text = append(text, b...)
	}
	*reused = text
	if len(*buffers) == 1 && cap((*buffers)[0]) == smallBuffer {
		(*buffers)[0] = (*buffers)[0][:0] // for the next reply
	} else {
		*buffers = nil
	}
	deadline, written := c.WriteDeadline(), 0
	c.Unlock() // or no publisher could get ahead of the writer
	if socket != nil {
		written = tcpsock.WriteNow(socket, text)
	} else {
		written = writeWithin(secure, text, deadline)
	}
	c.Lock()
	*c.Pending() -= int64(written)
	if written < len(text) {
		w.putBack(bytes.Clone(text[written:])) // nats-server then waits for the socket, or meets the error itself
	}
	return written == len(text)
}

// writeWithin returns how much it has written. After an error, all further writes fail with it.
func writeWithin(conn *tls.Conn, text []byte, deadline time.Duration) int {
	_ = conn.SetWriteDeadline(time.Now().Add(deadline)) // after an error, the write fails too
	written, _ := conn.Write(text)
	_ = conn.SetWriteDeadline(time.Time{})
	return written
}
