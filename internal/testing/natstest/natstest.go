// Package natstest starts brokers for tests and connects to them, with faults on demand.
package natstest

import (
	"bufio"
	"io"
	"net"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

// Connect returns a connection to url that is closed when the test ends. The client library and
// the broker allow each other two seconds for the handshake, which may not be enough on a busy
// machine. Connect tries again then. It does not raise these limits, because they also apply to
// later reconnects, which a test may be about.
func Connect(t testing.TB, url string, options ...nats.Option) *nats.Conn {
	t.Helper()
	conn, err := nats.Connect(url, options...)
	for begun := time.Now(); late(err) && time.Since(begun) < Patience; {
		conn, err = nats.Connect(url, options...)
	}
	if err != nil {
		t.Fatalf("connect to %s: %v", url, err)
	}
	t.Cleanup(conn.Close)
	return conn
}

// late reports whether the handshake took too long. The client library and the broker have
// different errors for that, so late compares the text.
func late(err error) bool { return err != nil && strings.HasSuffix(err.Error(), "timeout") }

// NeverRead subscribes to all events on a plain TCP connection and reads nothing until the test
// ends.
func NeverRead(t testing.TB, brokerURL string) {
	t.Helper()
	u, err := url.Parse(brokerURL)
	if err != nil {
		t.Fatal(err)
	}
	conn, err := net.Dial("tcp", u.Host)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	if err := conn.(*net.TCPConn).SetReadBuffer(4 << 10); err != nil {
		t.Fatal(err)
	}
	if err := conn.SetDeadline(time.Now().Add(Patience)); err != nil {
		t.Fatal(err)
	}
	if _, err := io.WriteString(conn, "CONNECT {\"verbose\":false,\"headers\":true,\"no_responders\":true}\r\nSUB watch.> 1\r\nPING\r\n"); err != nil {
		t.Fatal(err)
	}
	for lines := bufio.NewReader(conn); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			t.Fatalf("the broker does not take the subscription: %v", err)
		}
		if strings.HasPrefix(line, "PONG") {
			return
		}
	}
}
