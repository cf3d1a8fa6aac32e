package transport

import (
	"net"
	"testing"
	"time"
)

// timedConn records its deadlines, and accepts every write immediately.
type timedConn struct {
	net.Conn
	read, write time.Time
}

func (c *timedConn) SetReadDeadline(t time.Time) error { c.read = t; return nil }

func (c *timedConn) SetWriteDeadline(t time.Time) error { c.write = t; return nil }

func (c *timedConn) SetDeadline(t time.Time) error { c.read, c.write = t, t; return nil }

func (c *timedConn) Write(b []byte) (int, error) { return len(b), nil }

// TestDeadlineScalesWithSize: each byte of a request extends the deadlines for the request and its
// response by PerByte. In a pipeline, the bytes of the previous request also count.
func TestDeadlineScalesWithSize(t *testing.T) {
	t.Parallel()
	const size = 4 << 20
	const more = size * PerByte
	if more < 30*time.Second {
		t.Fatalf("%d bytes extend the deadline by %v, want at least 30s", size, more)
	}
	in := &timedConn{}
	c := &streamConn{Conn: in, layer: NewLayer(nil, LayerOptions{})}
	want := func(what string, got, want time.Time) {
		t.Helper()
		if !got.Equal(want) {
			t.Errorf("the deadline of %s is off by %v", what, got.Sub(want))
		}
	}
	// A write uses the earlier of two deadlines. TestStalledSnapshotTimesOut covers the other one.
	end := time.Now().Add(Timeout)
	c.SetDeadline(end)
	c.Write(make([]byte, size/2))
	want("the first half", in.write, end.Add(more/2))
	c.Write(make([]byte, size/2))
	want("the response", in.read, end.Add(more))

	c.SetWriteDeadline(end)
	c.Write(make([]byte, size))
	c.SetReadDeadline(end)
	want("the response to the first of two requests", in.read, end.Add(2*more))
	c.SetWriteDeadline(end)
	c.Write(make([]byte, 1))
	c.SetReadDeadline(end)
	want("the response to the second one", in.read, end.Add(more+PerByte))

	c.SetDeadline(end)
	c.Write(make([]byte, 1))
	want("the response to a short request", in.read, end.Add(PerByte))
}

// TestNoticesKeepTheDeadline: the response to a large request keeps its extra time while commit
// notices and one more request follow.
func TestNoticesKeepTheDeadline(t *testing.T) {
	const size, following = 1 << 20, 4
	in, end := new(timedConn), time.Now().Add(Timeout)
	c := &streamConn{Conn: in, layer: new(Layer)}
	send := func(n int) (extra time.Duration) {
		c.SetWriteDeadline(end)
		c.Write(make([]byte, n))
		return in.read.Sub(end)
	}
	c.SetReadDeadline(end)
	send(size)
	for i := range following {
		if extra := send(100); extra < size*PerByte {
			t.Fatalf("after %d small requests, the deadline is extended by %v, want at least %v", i+1, extra, size*PerByte)
		}
	}
	if extra := send(100); extra != 200*PerByte {
		t.Errorf("with only small requests in flight, the deadline is extended by %v, want %v", extra, 200*PerByte)
	}
}

// TestStalledSnapshotTimesOut: if a node stops reading a snapshot, the next write fails after about
// SnapshotStall, although Raft's deadline for the whole snapshot is hours away.
func TestStalledSnapshotTimesOut(t *testing.T) {
	t.Parallel()
	in := &timedConn{}
	c := &streamConn{Conn: in, layer: NewLayer(nil, LayerOptions{})}
	start := time.Now()
	c.SetDeadline(start.Add(10 * time.Hour))
	for range 100 {
		c.Write(make([]byte, 256<<10))
	}
	if left := time.Until(in.write); left > SnapshotStall+Timeout || in.write.Sub(start) < SnapshotStall {
		t.Errorf("the next write may take %v; want about %v", left, SnapshotStall)
	}
	if left := in.read.Sub(start); left < 10*time.Hour {
		t.Errorf("the response may take %v; want Raft's 10 hours at least", left)
	}
}
