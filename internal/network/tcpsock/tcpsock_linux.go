package tcpsock

import (
	"math"
	"net"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Supported reports whether the functions have an effect on this system.
const Supported = true

// StateOf returns the state of a connection.
func StateOf(conn net.Conn) (s State) {
	control(conn, func(fd int) {
		if info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			s = State{
				Acknowledged: int64(info.Bytes_acked),
				Received:     int64(info.Bytes_received),
				Window:       int64(info.Snd_cwnd) * int64(info.Snd_mss),
				Waiting:      waitsForNetwork(info),
			}
			if info.Retransmits > 0 && info.Snd_wnd > 0 {
				s.Backoff = time.Duration(info.Rto) * time.Microsecond
			}
		}
	})
	return s
}

const recoveringFromLoss = 3 // TCP_CA_Recovery, which TCP_CA_Loss follows

// waitsForNetwork reports whether data is unsent although the other end has room for it. Its window
// includes the bytes in flight. After a loss those can fill it, although that end has read all that
// it can.
func waitsForNetwork(info *unix.TCPInfo) bool {
	room := int64(info.Snd_wnd)
	if info.Ca_state < recoveringFromLoss {
		room -= int64(info.Bytes_sent - info.Bytes_retrans - info.Bytes_acked)
	}
	return info.Notsent_bytes > 0 && room > int64(info.Snd_mss)
}

// Queued returns the bytes that were written to a connection, and that the other end has not
// acknowledged.
func Queued(conn net.Conn) int64 { return queueSize(conn, unix.SIOCOUTQ) }

// Unread returns the bytes that have arrived on a connection, and that nobody has read.
func Unread(conn net.Conn) int64 { return queueSize(conn, unix.SIOCINQ) }

func queueSize(conn net.Conn, queue uint) (bytes int64) {
	control(conn, func(fd int) {
		if n, err := unix.IoctlGetUint32(fd, queue); err == nil {
			bytes = int64(n)
		}
	})
	return bytes
}

// LimitRate limits the rate at which the kernel sends, including the data that it already holds.
// That needs no privileges.
func LimitRate(conn net.Conn, bytesPerSecond float64) {
	limit := -1
	if bytesPerSecond != Unlimited {
		limit = int(min(bytesPerSecond, math.MaxInt32))
	}
	setOption(conn, unix.SOL_SOCKET, unix.SO_MAX_PACING_RATE, limit)
}

// resendAfter replaces TCP's 200 ms between nodes. Those are most of a leader's default lease, and
// they double with each loss, so a full link could cause an election or close a route. Linux delays
// an acknowledgement by 40 ms.
const resendAfter = 50 * time.Millisecond

// ResendSooner lowers the least time beyond a round trip after which a lost segment is sent again,
// which needs Linux 6.15. While little is in flight, that time also no longer doubles for the first
// six losses in a row.
func ResendSooner(conn net.Conn) {
	setOption(conn, unix.IPPROTO_TCP, unix.TCP_RTO_MIN_US, int(resendAfter.Microseconds()))
	setOption(conn, unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS, 1)
}

// userTimeout is a connection's TCP_USER_TIMEOUT while its backoff is limited. The kernel otherwise
// derives a timeout from the longest pause, and would give up after 14 s, or after 6 s with
// net.ipv4.tcp_retries2=5. The value is about how long it retransmits for a closed socket.
const userTimeout = 100 * time.Second

// LimitBackoff limits the pause between retransmissions, which otherwise keeps doubling, until lift
// restores the connection's settings. If conn is closed before that, the kernel discards its unsent
// data once the other end stops reading for a few seconds. It needs Linux 6.15.
func LimitBackoff(conn net.Conn, d time.Duration) (lift func()) {
	longest, ok := tcpOption(conn, unix.TCP_RTO_MAX_MS)
	if !ok {
		return func() {}
	}
	timeout, _ := tcpOption(conn, unix.TCP_USER_TIMEOUT)
	setOption(conn, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(userTimeout.Milliseconds()))
	setOption(conn, unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, int(d.Milliseconds()))
	return func() {
		setOption(conn, unix.IPPROTO_TCP, unix.TCP_RTO_MAX_MS, longest)
		setOption(conn, unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, timeout)
	}
}

// tcpOption returns an option's value, unless the kernel lacks it or conn is no open socket.
func tcpOption(conn net.Conn, option int) (value int, ok bool) {
	control(conn, func(fd int) {
		var err error
		value, err = unix.GetsockoptInt(fd, unix.IPPROTO_TCP, option)
		ok = err == nil
	})
	return value, ok
}

// setOption ignores errors, because a connection also works without these options.
func setOption(conn net.Conn, level, option, value int) {
	control(conn, func(fd int) { _ = unix.SetsockoptInt(fd, level, option, value) })
}

// control calls f if conn is an open socket.
func control(conn net.Conn, f func(fd int)) {
	if socket, ok := conn.(syscall.Conn); ok {
		if raw, err := socket.SyscallConn(); err == nil {
			_ = raw.Control(func(fd uintptr) { f(int(fd)) }) // this fails only if the socket is closed
		}
	}
}
