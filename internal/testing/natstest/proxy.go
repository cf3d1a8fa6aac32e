package natstest

import (
	"bytes"
	"net"
	"sync"
	"testing"
)

// Direction is a direction of the traffic through a [Proxy].
type Direction int

const (
	ToBroker Direction = iota
	ToClient
)

// Proxy forwards connections between clients and a broker, with faults on demand. It can close
// connections, refuse new ones, or stop forwarding in one direction, like a stalled host.
type Proxy struct {
	listener net.Listener
	target   string
	wg       sync.WaitGroup

	ways [2]way

	mu      sync.Mutex
	refused bool
	links   map[net.Conn]struct{} // both connections of each client
}

// way is the state of one direction. Its lock is held while data is forwarded, so that nothing
// is forwarded after Stall has returned.
type way struct {
	mu      sync.Mutex
	changed *sync.Cond
	stalled bool
	muted   bool // stalled only for connections that have completed the handshake
	round   int  // number of cuts; data that was read before a cut is not forwarded after it
}

// StartProxy starts a proxy for the broker at target. It runs until the test ends.
func StartProxy(t testing.TB, target string) *Proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &Proxy{listener: l, target: target, links: make(map[net.Conn]struct{})}
	for i := range p.ways {
		p.ways[i].changed = sync.NewCond(&p.ways[i].mu)
	}
	p.wg.Go(p.accept)
	t.Cleanup(func() {
		l.Close()
		p.Refuse()
		p.wg.Wait()
	})
	return p
}

// URL returns the URL at which clients reach the broker through the proxy.
func (p *Proxy) URL() string { return "nats://" + p.listener.Addr().String() }

func (p *Proxy) accept() {
	for {
		client, err := p.listener.Accept()
		if err != nil {
			return
		}
		broker, err := net.Dial("tcp", p.target)
		if err != nil {
			client.Close()
			continue
		}
		p.mu.Lock()
		if p.refused {
			client.Close()
			broker.Close()
		} else {
			p.links[client], p.links[broker] = struct{}{}, struct{}{}
			round := p.ways[ToBroker].now()
			p.wg.Go(func() { p.forward(ToBroker, round, broker, client) })
			p.wg.Go(func() { p.forward(ToClient, round, client, broker) })
		}
		p.mu.Unlock()
	}
}

func (p *Proxy) forward(d Direction, round int, dst, src net.Conn) {
	defer dst.Close()
	defer src.Close()
	w := &p.ways[d]
	buf := make([]byte, 32<<10)
	connected := false
	for {
		n, err := src.Read(buf)
		if err != nil || !w.pass(round, connected, dst, buf[:n]) {
			return
		}
		connected = connected || bytes.HasPrefix(buf[:n], []byte("PONG"))
	}
}

func (w *way) now() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.round
}

func (w *way) pass(round int, connected bool, dst net.Conn, data []byte) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for (w.stalled || w.muted && connected) && w.round == round {
		w.changed.Wait()
	}
	if w.round != round {
		return false
	}
	_, err := dst.Write(data)
	return err == nil
}

func (w *way) set(f func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	f()
	w.changed.Broadcast()
}

// Stall stops forwarding in a direction, also on new connections. When it returns, nothing is
// being forwarded.
func (p *Proxy) Stall(d Direction) { p.ways[d].set(func() { p.ways[d].stalled = true }) }

// Mute stops forwarding what the broker sends, except that new connections can complete the
// handshake.
func (p *Proxy) Mute() { p.ways[ToClient].set(func() { p.ways[ToClient].muted = true }) }

// Resume ends the effect of Stall or Mute.
func (p *Proxy) Resume(d Direction) {
	p.ways[d].set(func() { p.ways[d].stalled, p.ways[d].muted = false, false })
}

// Cut closes all connections. Data that was not forwarded yet is lost.
func (p *Proxy) Cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for c := range p.links {
		c.Close()
	}
	clear(p.links)
	for i := range p.ways {
		p.ways[i].set(func() { p.ways[i].round++ })
	}
}

// Refuse closes all connections and accepts no new ones until Allow is called.
func (p *Proxy) Refuse() {
	p.mu.Lock()
	p.refused = true
	p.mu.Unlock()
	p.Cut()
}

// Allow ends the effect of Refuse.
func (p *Proxy) Allow() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.refused = false
}
