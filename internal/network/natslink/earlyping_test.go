package natslink

import (
	"io"
	"net"
	"strings"
	"testing"
)

// script is a connection from which each read returns the next chunk.
type script struct {
	net.Conn
	chunks  []string
	written strings.Builder
}

func (s *script) Read(p []byte) (n int, err error) {
	if len(s.chunks) == 0 {
		return 0, io.EOF
	}
	n, s.chunks = copy(p, s.chunks[0]), s.chunks[1:]
	return n, nil
}

func (s *script) Write(p []byte) (int, error) { return s.written.Write(p) }

// TestOnlyEarlyPingsAreHidden: after the login, the same bytes may be part of a message.
func TestOnlyEarlyPingsAreHidden(t *testing.T) {
	const info, ping, pong = "INFO {}\r\n", "PING\r\n", "PONG\r\n"
	for _, c := range []struct {
		chunks        []string
		read, written string
	}{
		{[]string{info, pong, ping}, info + pong + ping, ""},
		{[]string{info, ping, ping, pong, ping}, info + pong + ping, pong + pong},
		{[]string{"INFO", " {}\r\n", ping + pong, ping}, info + pong + ping, pong},
	} {
		var early EarlyPing
		conn, read, p := &script{chunks: c.chunks}, "", make([]byte, 64)
		for n, err := early.Read(conn, p); err == nil; n, err = early.Read(conn, p) {
			read += string(p[:n])
		}
		if written := conn.written.String(); read != c.read || written != c.written {
			t.Errorf("%q: read %q and wrote %q; want %q and %q", c.chunks, read, written, c.read, c.written)
		}
	}
}
