package httpapi

import (
	"net"

	"golang.org/x/sys/unix"
)

// limitUnsent limits only the bytes that wait to be sent, and reports whether it could. The size of
// the send buffer also covers those in flight, so a distant client would get one buffer per round
// trip.
func limitUnsent(conn *net.TCPConn, bytes int) (ok bool) {
	if raw, err := conn.SyscallConn(); err == nil {
		raw.Control(func(fd uintptr) {
			ok = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, bytes) == nil
		})
	}
	return ok
}
