package tcpsock

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// connect returns both ends of a new connection.
func connect(t *testing.T) (sender, receiver net.Conn) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if sender, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { sender.Close() })
	if receiver, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { receiver.Close() })
	return sender, receiver
}

// TestOnlyTheNetworkCountsAsWaiting uses a paced socket in place of a full link.
func TestOnlyTheNetworkCountsAsWaiting(t *testing.T) {
	sender, receiver := connect(t)
	if StateOf(sender).Waiting {
		t.Error("an idle connection waits")
	}

	go sender.Write(make([]byte, 64<<20))
	wait.Eventually(t, "a connection that is not read has a backlog, but does not wait", func() bool {
		var unsent int
		control(sender, func(fd int) { unsent, _ = unix.IoctlGetInt(fd, unix.SIOCOUTQNSD) })
		return unsent > 0 && !StateOf(sender).Waiting
	})
	LimitRate(sender, 256<<10)
	go io.Copy(io.Discard, receiver)
	wait.Eventually(t, "the paced connection waits", func() bool { return StateOf(sender).Waiting })
	LimitRate(sender, Unlimited)
	wait.Eventually(t, "all data has arrived", func() bool { return StateOf(sender).Acknowledged >= 64<<20 })
}

// TestKernelAcceptsRetransmissionTimes reads the options back, because the functions ignore errors.
// A limit that could not be lifted would close a connection after a stall of 14 s.
func TestKernelAcceptsRetransmissionTimes(t *testing.T) {
	conn, _ := connect(t)
	read := func(option int, unit time.Duration) time.Duration {
		var value int
		var err error
		control(conn, func(fd int) { value, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, option) })
		if errors.Is(err, unix.ENOPROTOOPT) {
			t.Skip("these options need Linux 6.15")
		} else if err != nil {
			t.Fatal(err)
		}
		return time.Duration(value) * unit
	}
	for _, want := range []time.Duration{time.Second, DefaultBackoff} {
		LimitBackoff(conn, want)
		if got := read(unix.TCP_RTO_MAX_MS, time.Millisecond); got != want {
			t.Errorf("the longest backoff is %v, want %v", got, want)
		}
	}
	const want = 20 * time.Millisecond // a multiple of every kernel's tick
	ResendAfter(conn, want)
	if got := read(unix.TCP_RTO_MIN_US, time.Microsecond); got != want {
		t.Errorf("the shortest retransmission timeout is %v, want %v", got, want)
	}
}
