package natslink

import (
	"bytes"
	"io"
	"net"
)

// EarlyPing replies to the ping that nats-server sends 2 s into a login, and hides it from nats.go,
// which would fail the login. It cannot see a ping inside TLS or a WebSocket frame. The zero value
// is ready to use.
//
// WORKAROUND(nats-io/nats.go): remove when nats.go accepts a ping before the first pong. Version
// 1.56.0 does not.
type EarlyPing struct {
	lines int // received; the first is the greeting, and counting stops after the second
}

// Read replaces conn.Read. It must not be called concurrently.
func (e *EarlyPing) Read(conn net.Conn, p []byte) (int, error) {
	for {
		n, err := conn.Read(p)
		if e.lines > 1 {
			return n, err
		}
		rest, pinged := bytes.CutPrefix(p[:n], []byte("PING\r\n"))
		if !pinged || e.lines == 0 || err != nil {
			e.lines += bytes.Count(p[:n], []byte("\n"))
			return n, err
		}
		if _, err := io.WriteString(conn, "PONG\r\n"); err != nil { // nats.go writes nothing while it waits for its pong
			return 0, err
		}
		if len(rest) > 0 {
			e.lines++
			return copy(p, rest), nil
		}
	}
}
