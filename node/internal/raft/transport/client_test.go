package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestCloseCancelsDials: net/http keeps dialing after a request has ended. After Close, that would
// read the files of a node that is gone.
func TestCloseCancelsDials(t *testing.T) {
	// Without the cancellation, the dial only ends after Timeout.
	wait.Faster(t, "Close during a dial", Timeout/4, func() time.Duration {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { l.Close() })
		c := NewClient(secretTLS(t, io.Discard, ourSecret), nil, nil, nil, Budget{})
		asking, end := context.WithCancel(t.Context())
		asked := make(chan error, 1)
		go func() { asked <- c.Get(asking, l.Addr().String(), "/", nil) }()
		conn, err := l.Accept() // and leaves the other end waiting for the TLS handshake
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		end()
		wait.Receive(t, "the request returns", asked)
		start := time.Now()
		c.Close()
		wait.Within(t, "the handshake", func() error {
			_, err := io.Copy(io.Discard, conn)
			return err
		})
		took := time.Since(start)
		if err := c.Get(t.Context(), l.Addr().String(), "/", nil); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a request after Close = %v, want net.ErrClosed", err)
		}
		return took
	})
}
