package faultnet

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// echo starts a server that sends back what it receives on each connection.
func echo(t *testing.T) (addr string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			io.Copy(c, c) // one connection after the other
			c.Close()
		}
	}()
	t.Cleanup(func() { l.Close(); <-done })
	return l.Addr().String()
}

// dial connects through a link. Cleanup closes the connection.
func dial(t *testing.T, k *Link) net.Conn {
	t.Helper()
	c, err := net.Dial("tcp", k.Addr())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if err := c.SetDeadline(time.Now().Add(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	return c
}

// TestLinkDelays: delayed bytes arrive in order and with the right delay. Bytes that follow closely
// are not delayed twice.
func TestLinkDelays(t *testing.T) {
	t.Parallel()
	const there, back = 200 * time.Millisecond, time.Second
	k := NewLossyLink(t, echo(t), func(string) bool { return false }) // makes the link forward each line separately
	k.Delay(there, back)
	c := dial(t, k)
	began := time.Now()
	var sent []byte
	for i := range byte(pieces) {
		sent = append(sent, 'a'+i, '\n')
	}
	if _, err := c.Write(sent); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(sent))
	if _, err := io.ReadFull(c, got); err != nil || !bytes.Equal(got, sent) {
		t.Fatalf("%q came, %v; want %q", got, err, sent)
	}
	if took := time.Since(began); took < there+back {
		t.Errorf("there and back took %v; want %v", took, there+back)
	} else if took > there+pieces*back/2 { // should be much less, unless the machine pauses
		t.Errorf("there and back took %v, as if each line waited for the one before", took)
	}
}

// TestLinkThrottles: a sender blocks after a while on a slow link. When the link is healed,
// everything arrives.
func TestLinkThrottles(t *testing.T) {
	t.Parallel()
	k := NewLink(t, echo(t))
	k.Slow(1<<10, 0)
	c := dial(t, k)
	const most = 64 << 20 // more than the kernel buffers
	chunk := make([]byte, 1<<20)
	sent := 0
	var came atomic.Int64
	read := make(chan struct{})
	go func() {
		defer close(read)
		for buffer := make([]byte, 64<<10); ; {
			n, err := c.Read(buffer)
			came.Add(int64(n))
			if err != nil {
				return
			}
		}
	}()
	t.Cleanup(func() { c.Close(); <-read })
	for sent < most {
		if err := c.SetWriteDeadline(time.Now().Add(time.Second)); err != nil {
			t.Fatal(err)
		}
		n, err := c.Write(chunk)
		sent += n
		if err != nil {
			break
		}
	}
	if sent >= most {
		t.Fatal("the link takes all that there is")
	}
	k.Heal()
	wait.Eventually(t, "all has come that was sent", func() bool { return came.Load() == int64(sent) })
}

// TestLinkStallsOneDirection: one direction is held, including the end of the connection, while the
// other works. The held bytes arrive later, or are lost with the connection.
func TestLinkStallsOneDirection(t *testing.T) {
	t.Parallel()
	for _, healed := range []bool{true, false} {
		k := NewLink(t, echo(t))
		c := dial(t, k)
		k.Hold(false, true)
		if _, err := c.Write([]byte("x")); err != nil {
			t.Fatal(err)
		}
		wait.Eventually(t, "the answer is held back", func() bool { return k.Held(ToClient) == 1 })
		if healed {
			k.Heal()
		} else {
			k.Cut()
		}
		n, err := c.Read(make([]byte, 1))
		if got := n == 1; got != healed {
			t.Errorf("healed %v: the answer came: %v, %v", healed, got, err)
		}
	}
}

// TestLinkRefuses: no connection can be made until the link accepts them again.
func TestLinkRefuses(t *testing.T) {
	t.Parallel()
	k := NewLink(t, echo(t))
	passes := func() bool {
		c := dial(t, k)
		defer c.Close()
		c.Write([]byte("x")) // the read shows the error
		n, _ := c.Read(make([]byte, 1))
		return n == 1
	}
	for _, refused := range []bool{true, false} {
		if refused {
			k.Refuse()
		} else {
			k.Allow()
		}
		if passes() == refused {
			t.Errorf("after refuse(%v), connections work: %v", refused, refused)
		}
	}
}
