package faultnet

import (
	"bytes"
	"net"
	"time"
)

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

// piece is a number of bytes with their time of arrival.
type piece struct {
	data []byte
	came time.Time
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
		k.until(f, func(way) time.Time { return time.Time{} }) // the end of the connection is held, too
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
	if !k.until(f, func(w way) time.Time { return p.came.Add(w.delay) }) {
		return false
	}
	if k.record && f.Direction == ToServer {
		k.mu.Lock()
		k.recorded.Write(p.data)
		k.mu.Unlock()
	}
	if f.free.Before(p.came) {
		f.free = p.came // the link was idle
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

// until waits until a direction is not held and a piece is due. It returns false if the link is cut or
// closed.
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
