// Package faultnet provides the TCP proxy with which tests stall, delay, throttle and cut connections.
package faultnet

import (
	"bytes"
	"net"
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

// Recording is an option that keeps what is sent to the server, for [Link.Saw] and [Link.Sent].
func Recording(k *Link) { k.record = true }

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

// Stall stops forwarding in one direction, also on new connections.
func (k *Link) Stall(d Direction) { k.set(func() { k.ways[d].held = true }) }

// StallAfter stalls one direction of each connection once about n bytes have passed, until [Link.Heal].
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
func (k *Link) Saw(text string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return bytes.Contains(k.recorded.Bytes(), []byte(text))
}
