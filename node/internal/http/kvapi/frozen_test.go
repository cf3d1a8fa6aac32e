package kvapi

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// freezable is a connection whose process can be suspended until the test ends.
type freezable struct {
	net.Conn
	frozen atomic.Bool
	thawed <-chan struct{}
}

func (c *freezable) Read(p []byte) (int, error) {
	if c.frozen.Load() {
		<-c.thawed
	}
	return c.Conn.Read(p)
}

// TestStalledHTTP2WatchIsLogged: the client stops reading either the stream, or its whole
// connection.
func TestStalledHTTP2WatchIsLogged(t *testing.T) {
	for _, frozen := range []bool{false, true} {
		for _, size := range []int{100, 100_000} {
			synctest.Test(t, func(t *testing.T) {
				store, h, _ := serve(t, 1)
				var log natstest.LogBuffer
				h.log = slog.New(slog.NewTextHandler(&log, nil))
				protocols := new(http.Protocols)
				protocols.SetUnencryptedHTTP2(true)
				// The connection's timeout comes first, as it does if a keepalive has blocked. In a
				// tie, either could win.
				server := &http.Server{Handler: h, Protocols: protocols, HTTP2: &http.HTTP2Config{WriteByteTimeout: stallTimeout - keepAlive}}
				pipe, l := faultnet.Pipe()
				go server.Serve(l)
				defer server.Close()
				conn := &freezable{Conn: pipe, thawed: t.Context().Done()}
				client := &http.Client{Transport: &http.Transport{
					Protocols: protocols, HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 16 << 10},
					DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil },
				}}
				resp, err := client.Get("http://localhost/v1/watch?match=a")
				if err != nil {
					t.Fatal(err)
				}
				defer resp.Body.Close()
				conn.frozen.Store(frozen)
				for range 100_000 / size {
					store.put("a", strings.Repeat("x", size))
					synctest.Wait()
				}
				time.Sleep(2*stallTimeout + keepAlive) // without TLS, a partial write renews the connection's timeout
				synctest.Wait()
				if open := h.streams.open.Load(); open != 0 || !strings.Contains(log.String(), "is not reading") {
					t.Errorf("frozen %v, values of %d bytes: %d streams are open, and the log is %q; want none, and a warning", frozen, size, open, &log)
				}
			})
		}
	}
}
