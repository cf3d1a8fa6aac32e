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

func TestSlowReaderIsNoFullLink(t *testing.T) {
	const mss = 1000
	for name, c := range map[string]struct {
		window, inFlight uint32
		state            uint8
		want             bool
	}{
		"the network limits it":        {100 * mss, 10 * mss, 0, true},
		"the reader limits it":         {10 * mss, 10 * mss, 0, false},
		"a loss has filled its window": {10 * mss, 10 * mss, recoveringFromLoss, true},
		"the reader is frozen":         {0, 0, recoveringFromLoss, false},
	} {
		info := unix.TCPInfo{
			Notsent_bytes: 1, Snd_mss: mss, Snd_wnd: c.window, Ca_state: c.state,
			Bytes_sent: 5000 + 300 + uint64(c.inFlight), Bytes_retrans: 300, Bytes_acked: 5000 + 1, // the SYN counts as acknowledged
		}
		if got := waitsForNetwork(&info); got != c.want {
			t.Errorf("if %s, a connection waits for the network: %v, want %v", name, got, c.want)
		}
	}
}

// wantTime reads an option back, because the functions ignore errors.
func wantTime(t *testing.T, conn net.Conn, what string, option int, unit, want time.Duration) {
	t.Helper()
	var value int
	var err error
	control(conn, func(fd int) { value, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, option) })
	if errors.Is(err, unix.ENOPROTOOPT) {
		t.Skip("this needs Linux 6.15")
	} else if err != nil {
		t.Fatal(err)
	}
	if got := time.Duration(value) * unit; got < want || got > want+10*time.Millisecond { // the kernel rounds up to its tick
		t.Errorf("%s is %v, want %v", what, got, want)
	}
}

func TestKernelAcceptsTheTimeToResend(t *testing.T) {
	conn, _ := connect(t)
	ResendSooner(conn)
	wantTime(t, conn, "the shortest retransmission timeout", unix.TCP_RTO_MIN_US, time.Microsecond, resendAfter)
}

// TestLimitedBackoffComesWithATimeout: otherwise the kernel would close a connection after a few of
// the short pauses. Afterwards, the earlier settings apply again.
func TestLimitedBackoffComesWithATimeout(t *testing.T) {
	const configured = 30 * time.Second
	conn, _ := connect(t)
	setOption(conn, unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, int(configured.Milliseconds()))
	setOption(conn, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(configured.Milliseconds()))

	lift := LimitBackoff(conn, time.Second)
	wantTime(t, conn, "the limited backoff", unix.TCP_RTO_MAX_MS, time.Millisecond, time.Second)
	wantTime(t, conn, "the timeout during the limit", unix.TCP_USER_TIMEOUT, time.Millisecond, 100*time.Second)
	lift()
	wantTime(t, conn, "the backoff after the limit", unix.TCP_RTO_MAX_MS, time.Millisecond, configured)
	wantTime(t, conn, "the timeout after the limit", unix.TCP_USER_TIMEOUT, time.Millisecond, configured)
}
