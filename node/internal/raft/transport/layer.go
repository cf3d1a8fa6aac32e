// Package transport connects the nodes of a cluster. Raft and the HTTP requests between nodes share
// one port, optionally with TLS. In a handshake, each end presents its node, data directory and
// cluster IDs, and [PeerAuth] decides whether to accept the peer. Deadlines scale with message
// size.
//
// Package consensus runs Raft over these connections, and package membership sends the HTTP
// requests.
package transport

import (
	"cmp"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/errno"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/resolver"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

const (
	// Timeout bounds a connection attempt to another node, and the wait for its response to a small
	// request.
	Timeout = 2 * time.Second
	// SnapshotStall is the default for [LayerOptions.SnapshotStall].
	SnapshotStall = 5 * Timeout

	largeMessage = 1 << 10 // more than a heartbeat, and less than a packet
)

// Layer is a node's [raft.StreamLayer]. It replaces Raft's own TCP layer for two reasons:
//
//   - Raft's layer resolves the advertised address at startup, when container names, even the
//     node's own, may not resolve yet. Layer resolves names when it dials.
//   - Closing Raft's layer leaks its open connections, with a goroutine for each.
type Layer struct {
	LayerOptions
	listener net.Listener
	busy     chan struct{}

	mu     sync.Mutex
	open   map[*streamConn]struct{}
	moved  map[raft.ServerAddress]bool // members that were last found at their address in Peers
	closed bool
	hung   bool // set by HangUp
}

// LayerOptions configures a [Layer]. All fields are optional.
type LayerOptions struct {
	Advertise string            // address at which other nodes dial this one; the listener's by default
	TLS       *TLS              // nil if connections are not encrypted
	Auth      *PeerAuth         // nil if all peers are accepted
	Peers     map[string]string // fallback addresses by node ID; see [Layer.Dial]
	Via       Detours
	Names     *resolver.Resolver // if nil, every dial depends on DNS
	Dialed    *Sockets           // gets the connections that the layer opens
	// SnapshotStall is how long a snapshot transfer may stall before it is aborted. It defaults to
	// the constant [SnapshotStall].
	SnapshotStall time.Duration
}

// Detours maps the addresses of other nodes to those that this node dials instead. Tests use it to
// put a faulty link between two nodes, without affecting a third.
type Detours map[string]string

func (d Detours) to(hostPort string) string { return cmp.Or(d[hostPort], hostPort) }

// NewLayer returns a layer that accepts connections from l.
func NewLayer(l net.Listener, o LayerOptions) *Layer {
	o.SnapshotStall = cmp.Or(o.SnapshotStall, SnapshotStall)
	return &Layer{
		LayerOptions: o, listener: l, busy: make(chan struct{}, 1),
		open: make(map[*streamConn]struct{}), moved: make(map[raft.ServerAddress]bool),
	}
}

// Accept returns the next connection from another node. The handshake takes place in the first
// Read, so that a silent peer does not delay other connections. The listener has already set up
// TLS.
func (s *Layer) Accept() (net.Conn, error) {
	for {
		c, err := s.track(s.listener.Accept())
		if errors.Is(err, errHungUp) {
			continue
		}
		if err != nil {
			return nil, err // c is a nil *streamConn; as a net.Conn it would not equal nil
		}
		return c, nil
	}
}

// Dial connects to the member with this address in Raft's configuration, and exchanges handshakes.
// If the member is not there, it may have moved, and Dial tries its address in Peers. The handshake
// shows whether the member is there, so an outdated address in Peers does no harm.
func (s *Layer) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	hostPort, _ := CutAddress(addr)
	other := s.inPeers(addr)
	if other == "" || other == hostPort {
		return s.dial(hostPort, addr, timeout)
	}
	s.mu.Lock()
	moved := s.moved[addr]
	s.mu.Unlock()
	if moved { // start with the address that worked last time
		hostPort, other = other, hostPort
	}
	conn, err := s.dial(hostPort, addr, timeout/2)
	if err == nil {
		return conn, nil
	}
	conn, elsewhere := s.dial(other, addr, timeout/2)
	if elsewhere != nil {
		return nil, errors.Join(err, elsewhere)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.moved[addr] = !moved
	return conn, nil
}

// inPeers returns a member's address in Peers, or "" if it is not listed.
func (s *Layer) inPeers(addr raft.ServerAddress) string {
	if s.Auth == nil {
		return ""
	}
	member, _ := s.Auth.memberAt(addr)
	return s.Peers[string(member)]
}

// dial connects to hostPort. It returns an error if the node there is not the member with address
// at.
func (s *Layer) dial(hostPort string, at raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	end := time.Now().Add(timeout)
	c, err := s.track(s.connect(hostPort, timeout))
	if err != nil {
		return nil, err
	}
	if s.Auth != nil {
		registered, _ := CutAddress(at)
		c.handshakeOnce.Do(func() { c.handshakeErr = s.Auth.greetDialed(c, at, hostPort != registered, time.Until(end)) })
		if c.handshakeErr != nil {
			return nil, errors.Join(c.handshakeErr, c.Close())
		}
	}
	return c, nil
}

func (s *Layer) connect(hostPort string, timeout time.Duration) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	conn, err := s.Names.Dial(ctx, s.Via.to(hostPort))
	if err != nil {
		return nil, err
	}
	s.Dialed.add(conn)
	if s.TLS == nil {
		return conn, nil
	}
	secured, err := s.TLS.client(ctx, conn, hostPort)
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return secured, nil
}

// track adds a new connection to s.open until it is closed.
func (s *Layer) track(conn net.Conn, err error) (*streamConn, error) {
	if err != nil {
		return nil, err
	}
	c := &streamConn{Conn: conn, layer: s}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, errors.Join(net.ErrClosed, conn.Close())
	}
	if s.hung {
		return nil, errors.Join(errHungUp, conn.Close())
	}
	s.open[c] = struct{}{}
	return c, nil
}

// Addr returns the address at which other nodes dial this one.
func (s *Layer) Addr() net.Addr {
	if s.Advertise != "" {
		return nodeAddr(s.Advertise)
	}
	return s.listener.Addr()
}

// nodeAddr is a host:port that is not resolved.
type nodeAddr string

func (nodeAddr) Network() string { return "tcp" }

func (a nodeAddr) String() string { return string(a) }

// Close closes the listener and all connections.
func (s *Layer) Close() error {
	s.mu.Lock()
	s.closed = true
	open := s.open
	s.open = nil
	s.mu.Unlock()
	ended := []error{s.listener.Close()}
	for c := range open {
		ended = append(ended, c.Conn.Close())
	}
	return errors.Join(ended...)
}

var errHungUp = errors.New("node: connections between nodes were permanently closed")

// HangUp closes all connections and refuses new ones. Without it, Raft's shutdown would wait for
// snapshot transfers: up to two seconds per 256 KiB when sending, and indefinitely when receiving.
func (s *Layer) HangUp() {
	s.mu.Lock()
	s.hung = true
	s.mu.Unlock()
	s.closeWhere(func(*streamConn) bool { return true })
}

// Disconnect closes the connections with a node.
func (s *Layer) Disconnect(node string) {
	s.closeWhere(func(c *streamConn) bool { return c.peer.Node == node })
}

// Pending returns how many connections from a node are waiting for this node's Raft.
func (s *Layer) Pending(node string) (count int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.open {
		if c.peer.Node == node && c.pending.Load() {
			count++
		}
	}
	return count
}

// Busy is signaled when a large message is sent or received. It has one slot.
func (s *Layer) Busy() <-chan struct{} { return s.busy }

// noteTraffic is called with the size of each read and write.
func (s *Layer) noteTraffic(bytes int) {
	if bytes >= largeMessage {
		timing.Wake(s.busy)
	}
}

// closeWhere closes the open connections that meet the condition.
func (s *Layer) closeWhere(condition func(*streamConn) bool) {
	var found []*streamConn
	s.mu.Lock()
	for c := range s.open {
		if condition(c) {
			found = append(found, c)
		}
	}
	s.mu.Unlock()
	for _, c := range found {
		c.Conn.Close() // the goroutine that reads from c gets an error, and calls c.Close
	}
}

// streamConn is a connection of a [Layer].
type streamConn struct {
	net.Conn
	layer *Layer
	deadlines

	handshakeOnce sync.Once
	handshakeErr  error
	peer          datadir.Identity // like run, written during the handshake under the layer's lock
	run           string           // see [Process]
	heard         time.Time        // when Auth was last told that the peer is alive; only Read uses it
	closedByPeer  atomic.Bool      // the other end has closed the connection
	accepted      bool             // the peer has dialed, and was admitted; only Read uses it
	pending       atomic.Bool      // Raft has read a request from the peer, and is not waiting for more
}

// Read implements [net.Conn]. On an accepted connection the first Read exchanges handshakes.
func (c *streamConn) Read(b []byte) (int, error) {
	a := c.layer.Auth
	if a == nil {
		return c.Conn.Read(b)
	}
	c.handshakeOnce.Do(func() {
		if c.handshakeErr = a.greetAccepted(c, Timeout); c.handshakeErr == nil {
			c.leaveLimit()
			c.handshakeErr = c.admit()
		}
	})
	if c.handshakeErr != nil {
		return 0, io.EOF // the reason for a refusal is already logged, and Raft does not log io.EOF
	}
	c.pending.Store(false)
	n, err := c.Conn.Read(b)
	c.pending.Store(c.accepted)
	c.layer.noteTraffic(n)
	c.noteClosed(err)
	if now := time.Now(); n > 0 && now.Sub(c.heard) > a.Recent/4 {
		c.heard = now
		a.noteAlive(c.peer)
	}
	return n, err
}

// MaxPending is how many of a peer's connections may wait for this node's Raft before further ones
// are refused. A peer uses only a few at a time, so it has abandoned the others. Each can hold a
// request of about 4 MiB.
const MaxPending = 16

// admit returns an error if too many requests from the peer are pending. Raft keeps each request,
// its connection and a buffer of 256 KiB until it has responded, so while the disk hangs, each of
// the peer's retries would add to them.
//
// A refusal costs the peer little, because its entries and vote requests would only queue behind
// the others, and it ends as soon as Raft responds again. Heartbeats do not queue, so the leader
// keeps a connection for them. Idle connections do not count, so those that a partition has left
// behind cannot lock out a healthy peer.
//
// WORKAROUND(hashicorp/raft): remove when Raft drops a request whose sender has closed the
// connection.
func (c *streamConn) admit() error {
	if pending := c.layer.Pending(c.peer.Node); pending >= MaxPending {
		c.layer.Auth.Logger.With("peer", c.peer.Node).Warn("refused a connection: Raft has not responded to the peer's earlier requests; check this node's disk",
			"pending", pending)
		return errors.New("node: too many requests from the peer are pending")
	}
	c.accepted = true
	return nil
}

// leaveLimit exempts the connection from the port's limit once the peer has authenticated as a
// node.
func (c *streamConn) leaveLimit() {
	if peeked, ok := c.Conn.(*peekedConn); ok {
		peeked.leaveLimit()
	}
}

// Write implements [net.Conn].
func (c *streamConn) Write(b []byte) (int, error) {
	if err := c.extendDeadlines(len(b)); err != nil {
		return 0, err
	}
	c.layer.noteTraffic(len(b))
	n, err := c.Conn.Write(b)
	c.noteClosed(err)
	return n, err
}

// noteClosed records whether err shows that the peer closed the connection, as happens when its
// process exits. If the peer is merely silent, Raft closes this end after a timeout, which must not
// count as an exit.
func (c *streamConn) noteClosed(err error) {
	if closedByPeer(err) {
		c.closedByPeer.Store(true)
	}
}

func closedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) ||
		errors.Is(err, errno.ConnReset) || errors.Is(err, errno.WriteToClosed)
}

// Closed reports whether a Raft request failed because either end had closed the connection.
func Closed(err error) bool {
	if decoding, ok := err.(interface{ Cause() error }); ok { // Raft's decoder errors have no Unwrap
		err = decoding.Cause()
	}
	return closedByPeer(err) || errors.Is(err, net.ErrClosed)
}

// setPeer records the identity of the other end.
func (c *streamConn) setPeer(peer datadir.Identity, run string) {
	c.layer.mu.Lock()
	defer c.layer.mu.Unlock()
	c.peer, c.run = peer, run
}

// Close closes the connection. If it was the last one to the peer's process, PeerAuth forgets that
// process, under the layer's lock. A new connection from the same process cannot be missed, because
// PeerAuth calls setPeer before it records the process.
func (c *streamConn) Close() error {
	s := c.layer
	s.mu.Lock()
	delete(s.open, c)
	last := c.peer.Node != ""
	for other := range s.open {
		last = last && (other.peer.Node != c.peer.Node || other.peer.Directory != c.peer.Directory)
	}
	forgotten := last && s.Auth.forget(c.peer)
	peer := c.peer.Node
	s.mu.Unlock()
	if c.closedByPeer.Load() && peer != "" {
		s.Auth.Closed(peer, forgotten)
	}
	return c.Conn.Close()
}

// PerByte is the extra time allowed for each byte sent to another node. It supports links as slow
// as 128 KiB/s, the rate that Raft assumes for snapshots.
const PerByte = Timeout / raft.DefaultTimeoutScale

// deadlines extends the deadlines that Raft sets on a connection. Raft allows the same Timeout for
// every request and response regardless of size, so a large request would always fail on a slow
// link. Both deadlines are therefore extended by PerByte for each byte of the request.
//
// For a snapshot, Raft's deadline may be hours away, so each write must also finish within
// [LayerOptions.SnapshotStall] plus the time for its own bytes. Otherwise a vanished node would go
// unnoticed until TCP gives up.
type deadlines struct {
	mu          sync.Mutex
	read, write time.Time // as set by Raft; zero if unset
	sent        int64     // bytes written so far for the current request
	// previous has the sizes of the requests before it that may still be in flight: in a pipeline,
	// one more request and three commit notices can follow a request. Each response gets its own
	// deadline, so only the largest counts.
	previous [4]int64
}

// SetDeadline implements [net.Conn]. Raft calls it before each request outside a pipeline.
func (c *streamConn) SetDeadline(t time.Time) error {
	d := &c.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	d.read, d.write, d.sent, d.previous = t, t, 0, [4]int64{}
	return c.Conn.SetDeadline(t)
}

// SetWriteDeadline implements [net.Conn]. Raft calls it before each request in a pipeline.
func (c *streamConn) SetWriteDeadline(t time.Time) error {
	d := &c.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	copy(d.previous[1:], d.previous[:])
	d.write, d.sent, d.previous[0] = t, 0, d.sent
	return c.Conn.SetWriteDeadline(t)
}

// SetReadDeadline implements [net.Conn]. Raft calls it before it reads a response in a pipeline.
func (c *streamConn) SetReadDeadline(t time.Time) error {
	d := &c.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	d.read = t
	return c.Conn.SetReadDeadline(d.readDeadline())
}

// extendDeadlines must be called before n more bytes are written.
func (c *streamConn) extendDeadlines(n int) error {
	d := &c.deadlines
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.write.IsZero() {
		return nil
	}
	d.sent += int64(n)
	if err := c.Conn.SetWriteDeadline(d.writeDeadline(time.Now(), n, c.layer.SnapshotStall)); err != nil || d.read.IsZero() {
		return err
	}
	return c.Conn.SetReadDeadline(d.readDeadline())
}

// writeDeadline returns when a write of n bytes that begins now must be finished. stall is
// [LayerOptions.SnapshotStall].
func (d *deadlines) writeDeadline(now time.Time, n int, stall time.Duration) time.Time {
	end := d.write.Add(time.Duration(slices.Max(d.previous[:])+d.sent) * PerByte)
	if stalled := now.Add(stall + time.Duration(n)*PerByte); stalled.Before(end) {
		return stalled
	}
	return end
}

// readDeadline returns when the next response must have arrived.
func (d *deadlines) readDeadline() time.Time {
	return d.read.Add(time.Duration(slices.Max(d.previous[:])+d.sent) * PerByte)
}
