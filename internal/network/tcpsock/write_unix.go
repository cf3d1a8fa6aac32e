//go:build unix

package tcpsock

import (
	"net"
	"syscall"
)

// WritesNow reports whether [WriteNow] works on this system.
const WritesNow = true

// WriteNow writes as much as the socket takes without blocking, and returns how much that was. After
// an error it returns 0, and an ordinary write then fails. No other write may be in progress.
func WriteNow(conn *net.TCPConn, data []byte) (written int) {
	if raw, err := conn.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { written, _ = syscall.Write(int(fd), data) })
	}
	return max(0, written)
}
