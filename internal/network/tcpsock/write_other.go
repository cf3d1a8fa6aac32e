//go:build !unix

package tcpsock

import "net"

// WritesNow reports whether [WriteNow] works on this system.
const WritesNow = false

// WriteNow writes nothing.
func WriteNow(*net.TCPConn, []byte) int { return 0 }
