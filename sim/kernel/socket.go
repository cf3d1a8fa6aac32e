package kernel

import (
	"bytes"
	"cmp"
	"io"
	"net"
	"os"
	"runtime"
	"slices"
	"sync"
	"syscall"
	"time"
)

// The defaults of Linux, and for keepalives those of Go.
const (
	window          = 4 << 20                // the send and receive buffers together
	minRTO          = 200 * time.Millisecond // the retransmission timeout doubles from here
	maxRTO          = 2 * time.Minute
	retransmitLimit = 925 * time.Second
	orphanLimit     = 100 * time.Second // the same after a close
	keepAlivePeriod = 15 * time.Second
	keepAliveProbes = 9
)

// maxBacklog is lower than in Linux, or the connections that wait for a paused process would look
// like a leak in the shared heap.
const maxBacklog = 256

// socket is a listener, or one end of a TCP connection. The edited package net calls its exported
// methods.
type socket struct {
	owner          *Process
	local          *net.TCPAddr
	reader, writer waiter
	closed         bool

	backlog []*socket // of a listener

	peer         *socket   // nil for a listener
	route        Route     // to the peer
	incoming     []segment // in order; the later ones may still be in flight
	unsent       []segment // waiting for a retransmission
	unread       int       // bytes that the peer has yet to read
	unackedSince time.Time // while acknowledgements are lost
	err          error     // why the connection has broken
	keepAlive    bool
	noLinger     bool
}

// segment is data, or the end of the stream if err is set.
type segment struct {
	data    []byte
	err     error
	arrival time.Time
}

func (p *Process) newSocket(port int) *socket {
	s := &socket{owner: p, local: &net.TCPAddr{IP: net.ParseIP(p.Host.IP), Port: port}}
	p.sockets = append(p.sockets, s)
	return s
}

// descriptor returns a reference for package net. As with a real connection, the garbage collector
// closes one that is no longer reachable, and nats.go relies on that after a failed handshake.
func (s *socket) descriptor() any {
	d := &struct{ *socket }{s}
	runtime.AddCleanup(d, func(s *socket) {
		system.Enter()
		s.Close()
	}, s)
	return d
}

func (s *socket) LocalAddr() net.Addr { return s.local }

func (s *socket) RemoteAddr() net.Addr {
	if s.peer == nil {
		return nil
	}
	return s.peer.local
}

// check returns the error that ends a read or a write, if any.
func (s *socket) check(w *waiter) error {
	switch {
	case s.closed:
		return net.ErrClosed
	case !w.deadline.IsZero() && time.Until(w.deadline) <= 0:
		return os.ErrDeadlineExceeded
	}
	return s.err
}

func (s *socket) Accept() (any, error) {
	for {
		if err := s.check(&s.reader); err != nil {
			return nil, err
		}
		if len(s.backlog) > 0 {
			accepted := s.backlog[0]
			s.backlog = slices.Delete(s.backlog, 0, 1)
			return accepted.descriptor(), nil
		}
		s.reader.wait(time.Time{})
	}
}

func (s *socket) readable() bool {
	return len(s.incoming) > 0 && time.Until(s.incoming[0].arrival) <= 0
}

func (s *socket) Read(b []byte) (n int, err error) {
	s.reader.turn.Lock()
	defer s.reader.turn.Unlock()
	for {
		if err := s.check(&s.reader); err != nil || len(b) == 0 {
			return 0, err
		}
		if s.readable() {
			break
		}
		var next time.Time
		if len(s.incoming) > 0 {
			next = s.incoming[0].arrival
		}
		s.reader.wait(next)
	}
	if err := s.incoming[0].err; err != nil {
		return 0, err
	}
	for n < len(b) && s.readable() && s.incoming[0].err == nil {
		first := &s.incoming[0]
		copied := copy(b[n:], first.data)
		n += copied
		first.data = first.data[copied:]
		if len(first.data) == 0 {
			s.incoming = slices.Delete(s.incoming, 0, 1)
		}
	}
	s.peer.unread -= n
	s.peer.writer.wakeAt(time.Now())
	return n, nil
}

func (s *socket) Write(b []byte) (n int, err error) {
	s.writer.turn.Lock()
	defer s.writer.turn.Unlock()
	for {
		if err := s.check(&s.writer); err != nil {
			return n, err
		}
		if last := len(s.incoming) - 1; last >= 0 && s.incoming[last].err == syscall.ECONNRESET {
			return n, syscall.EPIPE
		}
		data := bytes.Clone(b[n:min(len(b), n+window-s.unread)])
		n += len(data)
		for _, filter := range filters {
			data = (*filter)(s.route, data)
		}
		if len(data) > 0 {
			s.unread += len(data)
			s.send(segment{data: data})
		}
		if n == len(b) {
			return n, nil
		}
		if s.unread == window {
			s.writer.wait(time.Time{})
		}
	}
}

func (s *socket) send(g segment) {
	s.unsent = append(s.unsent, g)
	if len(s.unsent) == 1 { // otherwise a retransmission is scheduled
		s.transmit(minRTO, 0)
	}
}

func (s *socket) transmit(rto, waited time.Duration) {
	switch {
	case s.err != nil:
	case waited >= retransmitLimit, s.closed && waited >= orphanLimit:
		s.fail(syscall.ETIMEDOUT)
	case !s.getsThrough():
		later(rto, func() { s.transmit(min(2*rto, maxRTO), waited+rto) })
		return
	case s.peer.gone():
		s.receive(segment{err: syscall.ECONNRESET})
	default:
		for _, g := range s.unsent {
			s.peer.receive(g)
		}
	}
	s.unsent = slices.Delete(s.unsent, 0, len(s.unsent))
}

// getsThrough reports whether new data reaches the peer. If only the acknowledgements are lost, it
// does until the first timeout.
func (s *socket) getsThrough() bool {
	switch {
	case !s.route.passes():
		return false
	case s.peer.route.passes():
		s.unackedSince = time.Time{}
		return true
	case s.unackedSince.IsZero():
		s.unackedSince = time.Now()
	}
	return !s.peer.gone() && time.Since(s.unackedSince) < minRTO
}

func (s *socket) gone() bool { return s.closed || s.err != nil }

func (s *socket) receive(g segment) {
	g.arrival = time.Now().Add(s.peer.route.delay())
	s.incoming = append(s.incoming, g)
	s.reader.wakeAt(g.arrival)
	if g.err != nil {
		s.writer.wakeAt(g.arrival)
	}
}

func (s *socket) fail(err error) {
	s.err = err
	s.interrupt()
}

func (s *socket) interrupt() {
	s.reader.wakeAt(time.Now())
	s.writer.wakeAt(time.Now())
}

func (s *socket) Close() error {
	switch {
	case s.closed:
		return net.ErrClosed
	case s.peer == nil:
		delete(s.owner.Host.listeners, s.local.Port)
		for _, waiting := range s.backlog {
			waiting.noLinger = true
			waiting.Close()
		}
	case s.noLinger, s.readable() && s.incoming[0].err == nil: // Linux also resets a connection that has unread data
		if s.err == nil && s.route.passes() {
			s.peer.receive(segment{err: syscall.ECONNRESET})
		}
		s.err = syscall.ECONNRESET
	default:
		s.send(segment{err: io.EOF})
	}
	s.closed, s.incoming = true, nil
	remove(&s.owner.sockets, s)
	s.interrupt()
	return nil
}

func (s *socket) Shutdown(how int) error {
	if how != syscall.SHUT_RD {
		s.send(segment{err: io.EOF})
	}
	return nil
}

func (s *socket) SetDeadline(t time.Time) error {
	return cmp.Or(s.SetReadDeadline(t), s.SetWriteDeadline(t))
}

func (s *socket) SetReadDeadline(t time.Time) error  { return s.setDeadline(&s.reader, t) }
func (s *socket) SetWriteDeadline(t time.Time) error { return s.setDeadline(&s.writer, t) }

func (s *socket) setDeadline(w *waiter, t time.Time) error {
	if s.closed {
		return net.ErrClosed
	}
	w.deadline = t
	w.wakeAt(t)
	return nil
}

func (s *socket) SetLinger(seconds int) error {
	s.noLinger = seconds == 0
	return nil
}

func (s *socket) SetKeepAlive(on bool) error {
	if on && !s.keepAlive {
		s.probe(0)
	}
	s.keepAlive = on
	return nil
}

// probe schedules the next keepalive, after the given number of unanswered ones.
func (s *socket) probe(missed int) {
	later(keepAlivePeriod, func() {
		switch {
		case s.gone() || !s.keepAlive:
		case len(s.unsent) > 0:
			s.probe(0)
		case missed == keepAliveProbes:
			s.fail(syscall.ETIMEDOUT)
		case !s.route.passesBothWays():
			s.probe(missed + 1)
		case s.peer.gone():
			s.receive(segment{err: syscall.ECONNRESET})
		default:
			s.probe(0)
		}
	})
}

// waiter blocks the goroutine that reads a socket, or the one that writes it. A zero time means
// never.
type waiter struct {
	turn     sync.Mutex // held throughout a read or a write
	deadline time.Time
	timer    *time.Timer
	waiting  bool
	due      time.Time // when the timer fires
}

// wait returns at the given time or the deadline, or earlier after a call of wakeAt.
func (w *waiter) wait(until time.Time) {
	if w.timer == nil {
		w.timer = time.NewTimer(time.Hour)
		w.timer.Stop()
	}
	w.waiting, w.due = true, time.Time{}
	w.wakeAt(until)
	w.wakeAt(w.deadline)
	<-w.timer.C
	w.waiting = false
}

func (w *waiter) wakeAt(t time.Time) {
	if w.waiting && !t.IsZero() && (w.due.IsZero() || t.Before(w.due)) {
		w.due = t
		w.timer.Reset(time.Until(t))
	}
}
