package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"
)

// TestCloseEndsDials: package http goes on dialling when a request has ended. After Close that would use the files of
// a node that is no longer there.
func TestCloseEndsDials(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	c := NewClient(secretTLS(t, io.Discard, ourSecret))
	asking, end := context.WithCancel(t.Context())
	asked := make(chan error, 1)
	go func() { asked <- c.Get(asking, l.Addr().String(), "/", nil) }()
	conn, err := l.Accept() // and leaves the other end waiting for the TLS handshake
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	end()
	<-asked
	if err := conn.SetReadDeadline(time.Now().Add(Timeout / 4)); err != nil {
		t.Fatal(err)
	}
	c.Close()
	if _, err := io.Copy(io.Discard, conn); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the handshake goes on after Close")
	}
	if err := c.Get(t.Context(), l.Addr().String(), "/", nil); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a request after Close: %v", err)
	}
}
