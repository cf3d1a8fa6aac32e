// Package faultnet provides the TCP proxy with which tests stall, delay, throttle and cut
// connections.
package faultnet

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"strconv"
	"sync"
	"testing"
	"time"
)

// Link is a TCP proxy in front of a server. Each direction can be stalled, delayed and throttled
// without losing or reordering bytes. Connections can be cut, and new ones refused.
type Link struct {
	To       string                    // the server's address
	lose     func(subject string) bool // reports which NATS messages to drop; nil: none
	record   bool                      // see Recording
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

	resetNext bool // only accept uses it
}

// Direction is one of the two directions of a link.
type Direction int

const (
	ToServer Direction = iota
	ToClient
)

// way is the state of one direction.
type way struct {
	held  bool
	muted bool          // held, but only on connections that have completed the NATS handshake
	delay time.Duration // delay of each byte
	limit int64         // bytes after which each connection is held; 0: no limit
	rate  int           // bytes per second for each connection; 0: no limit
}

// A link buffers little, so that a sender to a slow link blocks soon.
const (
	pieceSize  = 16 << 10
	pieces     = 16
	readBuffer = 64 << 10
)

// NewLink listens on a free port, and forwards connections to the address to until the test ends.
func NewLink(t testing.TB, to string, options ...func(*Link)) *Link {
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

// NewLossyLink returns a link between a NATS server and its clients that loses messages. It calls
// lose with the subject of each message, one at a time, and drops those for which lose returns
// true.
func NewLossyLink(t testing.TB, to string, lose func(subject string) bool) *Link {
	t.Helper()
	return NewLink(t, to, func(k *Link) { k.lose = lose })
}

// Recording is an option that keeps what is sent to the server, for [Link.Saw] and [Link.Sent].
func Recording(k *Link) { k.record = true }

// ResetFirst is an option that resets the first connection, as a server that is too busy may.
func ResetFirst(k *Link) { k.resetNext = true }

// Addr returns the address that clients dial.
func (k *Link) Addr() string { return k.listener.Addr().String() }

// URL returns Addr as a NATS URL.
func (k *Link) URL() string { return "nats://" + k.Addr() }

// set changes the state, and wakes the goroutines that wait for it.
func (k *Link) set(change func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	change()
	close(k.changed)
	k.changed = make(chan struct{})
}

// Stall stops forwarding in one direction, including on new connections.
func (k *Link) Stall(d Direction) { k.set(func() { k.ways[d].held = true }) }

// StallAfter stalls one direction of each connection once about n bytes have passed, until
// [Link.Heal].
func (k *Link) StallAfter(d Direction, n int64) { k.set(func() { k.ways[d].limit = n }) }

// Mute stalls what a NATS server sends, except that new connections can complete their handshake.
func (k *Link) Mute() { k.set(func() { k.ways[ToClient].muted = true }) }

// Resume ends Stall and Mute in one direction. Held bytes arrive.
func (k *Link) Resume(d Direction) {
	k.set(func() { k.ways[d].held, k.ways[d].muted = false, false })
}

// Hold stalls (true) or resumes (false) both directions in one step.
func (k *Link) Hold(toServer, toClient bool) {
	k.set(func() { k.ways[ToServer].held, k.ways[ToClient].held = toServer, toClient })
}

// Delay sets the latency of both directions.
func (k *Link) Delay(toServer, toClient time.Duration) {
	k.set(func() { k.ways[ToServer].delay, k.ways[ToClient].delay = toServer, toClient })
}

// Slow limits the bytes per second of each connection; 0 removes the limit. If a sender is faster,
// its buffers fill up.
func (k *Link) Slow(toServer, toClient int) {
	k.set(func() { k.ways[ToServer].rate, k.ways[ToClient].rate = toServer, toClient })
}

// Cut closes all connections and drops held bytes. New connections are accepted.
func (k *Link) Cut() { k.set(k.drop) }

func (k *Link) drop() {
	k.round++
	for c := range k.open {
		c.Close()
	}
	clear(k.open)
}

// Refuse closes all connections, and refuses new ones until [Link.Allow].
func (k *Link) Refuse() {
	k.set(func() {
		k.refusing = true
		k.drop()
	})
}

// Allow accepts connections again.
func (k *Link) Allow() { k.set(func() { k.refusing = false }) }

// Heal ends all faults. Held bytes arrive.
func (k *Link) Heal() { k.set(func() { k.ways, k.refusing = [2]way{}, false }) }

// Held returns the number of connections on which bytes are held in a direction.
func (k *Link) Held(d Direction) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.held[d]
}

// Sent returns how many bytes were sent to the server. It needs the option [Recording].
func (k *Link) Sent() int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.recorded.Len()
}

// Saw reports whether text was sent to the server. It needs the option [Recording].
func (k *Link) Saw(text string) bool { return k.Count(text) > 0 }

// Count returns how often text was sent to the server. It needs the option [Recording].
func (k *Link) Count(text string) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	return bytes.Count(k.recorded.Bytes(), []byte(text))
}

func (k *Link) accept() {
	for {
		from, err := k.listener.Accept()
		if err != nil {
			return
		}
		if k.resetNext {
			k.resetNext = false
			from.(*net.TCPConn).SetLinger(0)
			from.Close()
			continue
		}
		to, err := net.Dial("tcp", k.To)
		if err != nil {
			from.Close()
			continue
		}
		if round, ok := k.keep(from, to); ok {
			k.wg.Go(func() { k.carry(to, from, &flow{Direction: ToServer, round: round}) })
			k.wg.Go(func() { k.carry(from, to, &flow{Direction: ToClient, round: round}) })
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

// flow is one direction of one connection.
type flow struct {
	Direction
	round   int       // the link's round when the connection was accepted
	free    time.Time // when the rate limit allows the next piece
	passed  int64     // bytes forwarded so far
	greeted bool      // the PONG that ends a NATS handshake has passed
}

// piece is a chunk of bytes with its arrival time.
type piece struct {
	data    []byte
	arrived time.Time
}

// carry forwards one direction until either end closes. A second goroutine writes, so that delayed
// pieces do not delay each other.
func (k *Link) carry(to, from net.Conn, f *flow) {
	queue := make(chan piece, pieces)
	k.wg.Go(func() {
		for p := range queue {
			if !k.pass(to, p, f) {
				break
			}
			f.greeted = f.greeted || bytes.HasPrefix(p.data, []byte("PONG"))
		}
		k.until(f, func(way) time.Time { return time.Time{} }) // closing the connection is also held
		k.end(to, from)
		for range queue { // unblock a reader that waits for room in the queue
		}
	})
	defer close(queue)
	read := k.reader(from, f.Direction)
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
func (k *Link) reader(from net.Conn, d Direction) func() ([]byte, error) {
	if k.lose != nil && d == ToClient {
		return lossy(from, k.lose)
	}
	buffer := make([]byte, pieceSize)
	return func() ([]byte, error) {
		n, err := from.Read(buffer)
		return bytes.Clone(buffer[:n]), err // pieces wait in a queue, and most are small
	}
}

// pass forwards a piece when it is due, and returns false if it cannot. On a busy machine the link
// may wake up late; then it catches up.
func (k *Link) pass(to net.Conn, p piece, f *flow) bool {
	if !k.until(f, func(w way) time.Time { return p.arrived.Add(w.delay) }) {
		return false
	}
	if k.record && f.Direction == ToServer {
		k.mu.Lock()
		k.recorded.Write(p.data)
		k.mu.Unlock()
	}
	if f.free.Before(p.arrived) {
		f.free = p.arrived // the link was idle
	}
	if _, err := to.Write(p.data); err != nil {
		return false
	}
	f.passed += int64(len(p.data))
	began := f.free
	return k.until(f, func(w way) time.Time {
		if w.rate == 0 {
			f.free = time.Time{}
			return f.free
		}
		f.free = began.Add(time.Duration(len(p.data)) * time.Second / time.Duration(w.rate))
		return f.free
	})
}

// until waits until a direction is not held and a piece is due. It returns false if the link is cut
// or closed.
func (k *Link) until(f *flow, due func(way) time.Time) bool {
	for {
		k.mu.Lock()
		gone, w, changed := k.closed || k.round != f.round, k.ways[f.Direction], k.changed
		held := w.held || w.muted && f.greeted || w.limit > 0 && f.passed >= w.limit
		if !gone && held {
			k.held[f.Direction]++
		}
		k.mu.Unlock()
		left := time.Until(due(w))
		switch {
		case gone:
			return false
		case held:
			<-changed
			k.mu.Lock()
			k.held[f.Direction]--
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

// lossy returns a function that reads the next line from a NATS server, together with the payload
// if it is a message. It skips lost events.
func lossy(server io.Reader, lose func(subject string) bool) func() ([]byte, error) {
	from := bufio.NewReader(server)
	return func() ([]byte, error) {
		for {
			message, err := from.ReadBytes('\n')
			if err != nil {
				return nil, err
			}
			fields := bytes.Fields(message)
			if len(fields) <= 3 || string(fields[0]) != "HMSG" && string(fields[0]) != "MSG" {
				return message, nil
			}
			size, err := strconv.Atoi(string(fields[len(fields)-1]))
			if err != nil {
				return nil, err
			}
			body := make([]byte, size+len("\r\n"))
			if _, err := io.ReadFull(from, body); err != nil {
				return nil, err
			}
			if !lose(string(fields[1])) {
				return append(message, body...), nil
			}
		}
	}
}
