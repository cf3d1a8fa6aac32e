// Package faultnet provides a TCP proxy that tests use to hold, delay, throttle and cut connections.
package faultnet

import (
	"bytes"
	"net"
	"sync"
	"testing"
	"time"
)

// Link is a network in front of an address: a connection to the link leads to that address. Each
// direction can be held, delayed and slowed down, without losing or reordering bytes. Connections can
// be cut, and new ones refused.
type Link struct {
	To       string
	lose     func(subject string) bool // reports which messages of a broker to lose; nil: none
	record   bool                      // keep what is sent to the address, for saw
	listener net.Listener
	wg       sync.WaitGroup

	mu       sync.Mutex
	changed  chan struct{} // closed and replaced when one of the next fields changes
	ways     [2]way
	round    int    // number of cuts: bytes that were read before a cut are not forwarded after it
	held     [2]int // number of connections with held bytes, by direction
	refusing bool   // new connections are refused
	open     map[net.Conn]struct{}
	closed   bool
	recorded bytes.Buffer
}

// direction is one of the two directions of a link.
type direction int

const (
	into direction = iota // to the address behind the link
	out                   // to the client that dialled
)

// way is the state of one direction.
type way struct {
	held  bool
	delay time.Duration // delay of each byte
	rate  int           // bytes per second for each connection; 0: no limit
}

// A link buffers little, so that a sender to a slow link blocks soon.
const (
	pieceSize  = 16 << 10
	pieces     = 16
	readBuffer = 64 << 10
)

// NewLink listens for connections, and forwards them to the address to.
func NewLink(t *testing.T, to string, options ...func(*Link)) *Link {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	k := &Link{To: to, listener: l, changed: make(chan struct{}), open: make(map[net.Conn]struct{})}
	for _, option := range options {
		option(k)
	}
	k.wg.Go(k.accept)
	t.Cleanup(k.close)
	return k
}

// Recording is an option that keeps what is sent to the address, for saw.
func Recording(k *Link) { k.record = true }

func (k *Link) Addr() string { return k.listener.Addr().String() }

func (k *Link) URL() string { return "nats://" + k.Addr() }

// set changes the state, and wakes the goroutines that wait for it.
func (k *Link) set(change func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	change()
	close(k.changed)
	k.changed = make(chan struct{})
}

// Hold holds bytes to the address (in), and bytes from it (back).
func (k *Link) Hold(in, back bool) {
	k.set(func() { k.ways[into].held, k.ways[out].held = in, back })
}

// Delay sets the delay of each byte, for both directions.
func (k *Link) Delay(in, back time.Duration) {
	k.set(func() { k.ways[into].delay, k.ways[out].delay = in, back })
}

// Slow limits the bytes per second of each connection, for both directions; 0 removes the limit. If a
// sender is faster, its buffers fill up.
func (k *Link) Slow(in, back int) {
	k.set(func() { k.ways[into].rate, k.ways[out].rate = in, back })
}

// Cut closes all connections, with the loss of held bytes. New connections are accepted.
func (k *Link) Cut() { k.set(k.drop) }

func (k *Link) drop() {
	k.round++
	for c := range k.open {
		c.Close()
	}
	clear(k.open)
}

// Refuse closes all connections, and refuses new ones until it is called with false.
func (k *Link) Refuse(refused bool) {
	k.set(func() {
		if k.refusing = refused; refused {
			k.drop()
		}
	})
}

// Heal ends all disturbances. Held bytes arrive.
func (k *Link) Heal() { k.set(func() { k.ways, k.refusing = [2]way{}, false }) }

// AnswersHeld returns the number of connections on which bytes from the address are held.
func (k *Link) AnswersHeld() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.held[out]
}

// RequestsHeld returns the number of connections on which bytes to the address are held.
func (k *Link) RequestsHeld() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.held[into]
}

// Sent returns how many bytes were sent to the address. It needs the option [Recording].
func (k *Link) Sent() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.recorded.Len()
}

// Saw reports whether text was sent to the address.
func (k *Link) Saw(text string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return bytes.Contains(k.recorded.Bytes(), []byte(text))
}

func (k *Link) accept() {
	for {
		from, err := k.listener.Accept()
		if err != nil {
			return
		}
		to, err := net.Dial("tcp", k.To)
		if err != nil {
			from.Close()
			continue
		}
		if round, ok := k.keep(from, to); ok {
			k.wg.Go(func() { k.carry(to, from, into, round) })
			k.wg.Go(func() { k.carry(from, to, out, round) })
		}
	}
}

func (k *Link) keep(conns ...net.Conn) (round int, ok bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range conns {
		if k.closed || k.refusing {
			c.Close()
			continue
		}
		c.(*net.TCPConn).SetReadBuffer(readBuffer) // otherwise the kernel buffers megabytes
		k.open[c] = struct{}{}
	}
	return k.round, !k.closed && !k.refusing
}

// piece is a number of bytes with their time of arrival.
type piece struct {
	data []byte
	came time.Time
}

// carry forwards one direction until either end closes. A second goroutine writes, so that delayed
// pieces do not delay each other.
func (k *Link) carry(to, from net.Conn, d direction, round int) {
	queue := make(chan piece, pieces)
	k.wg.Go(func() {
		var free time.Time // time at which the rate limit allows the next piece
		for p := range queue {
			if !k.pass(to, p, d, round, &free) {
				break
			}
		}
		k.until(d, round, func(way) time.Time { return time.Time{} }) // the end of the connection is held, too
		k.end(to, from)
		for range queue { // unblock a reader that waits for room in the queue
		}
	})
	defer close(queue)
	read := k.reader(from, d)
	for {
		data, err := read()
		if len(data) > 0 {
			queue <- piece{data, time.Now()}
		}
		if err != nil {
			return
		}
	}
}

// reader returns a function that reads the next bytes.
func (k *Link) reader(from net.Conn, d direction) func() ([]byte, error) {
	if k.lose != nil && d == out {
		return lossy(from, k.lose)
	}
	buffer := make([]byte, pieceSize)
	return func() ([]byte, error) {
		n, err := from.Read(buffer)
		return bytes.Clone(buffer[:n]), err // pieces wait in a queue, and most are small
	}
}

// pass forwards a piece when it is due, and returns false if it cannot. free is the time at which the
// rate limit allows the next piece. On a busy machine the link may wake up late; then it catches up.
func (k *Link) pass(to net.Conn, p piece, d direction, round int, free *time.Time) bool {
	if !k.until(d, round, func(w way) time.Time { return p.came.Add(w.delay) }) {
		return false
	}
	if k.record && d == into {
		k.mu.Lock()
		k.recorded.Write(p.data)
		k.mu.Unlock()
	}
	if free.Before(p.came) {
		*free = p.came // the link was idle
	}
	if _, err := to.Write(p.data); err != nil {
		return false
	}
	began := *free
	return k.until(d, round, func(w way) time.Time {
		if w.rate == 0 {
			*free = time.Time{}
			return *free
		}
		*free = began.Add(time.Duration(len(p.data)) * time.Second / time.Duration(w.rate))
		return *free
	})
}

// until waits until a direction is not held and a piece is due. It returns false if the link is cut or
// closed.
func (k *Link) until(d direction, round int, due func(way) time.Time) bool {
	for {
		k.mu.Lock()
		gone, w, changed := k.closed || k.round != round, k.ways[d], k.changed
		if !gone && w.held {
			k.held[d]++
		}
		k.mu.Unlock()
		left := time.Until(due(w))
		switch {
		case gone:
			return false
		case w.held:
			<-changed
			k.mu.Lock()
			k.held[d]--
			k.mu.Unlock()
		case left <= 0:
			return true
		default:
			select {
			case <-changed:
			case <-time.After(left):
			}
		}
	}
}

func (k *Link) end(conns ...net.Conn) {
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, c := range conns {
		c.Close()
		delete(k.open, c)
	}
}

func (k *Link) close() {
	k.set(func() {
		k.closed = true
		k.drop()
	})
	k.listener.Close()
	k.wg.Wait()
}
