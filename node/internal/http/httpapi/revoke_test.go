package httpapi

import (
	"context"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestRevocationAbortsTransfers: a download or an upload ends with its credentials, even if the
// handler is blocked, ignores its context and extends its deadlines. The client cannot mistake the
// response for a complete one.
func TestRevocationAbortsTransfers(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ http2, upload bool }{
		"download": {}, "upload": {upload: true}, "HTTP/2 download": {http2: true}, "HTTP/2 upload": {true, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			a := &admitted{requests: make(map[*request]struct{})}
			var sweeper sync.WaitGroup
			sweeper.Go(func() { a.abortRevoked(t.Context()) })
			t.Cleanup(sweeper.Wait)

			var revoked, ended atomic.Bool
			endless := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				defer ended.Store(true)
				control, chunk := http.NewResponseController(w), make([]byte, 32<<10)
				_ = control.EnableFullDuplex()
				err := control.Flush()
				for err == nil {
					_ = control.SetWriteDeadline(time.Now().Add(time.Hour))
					if c.upload {
						_, err = r.Body.Read(chunk)
					} else {
						_, err = w.Write(chunk)
					}
				}
			})
			s := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				a.serve(endless, w, r, func() bool { return !revoked.Load() })
			}))
			s.Listener, s.EnableHTTP2 = limitedListener{s.Listener, &limit{most: 10}}, c.http2
			s.Config.ConnContext = func(ctx context.Context, conn net.Conn) context.Context {
				return context.WithValue(ctx, connKey{}, connOf(conn))
			}
			s.StartTLS()
			defer s.Close()
			defer s.CloseClientConnections()

			body, upload := io.Pipe()
			defer upload.Close()
			resp, err := s.Client().Post(s.URL, "", body)
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			revoked.Store(true)
			wait.Eventually(t, "the handler returns", ended.Load)
			upload.Close()
			if _, err := io.Copy(io.Discard, resp.Body); err == nil {
				t.Error("the response ended cleanly, want it to be interrupted")
			}
		})
	}
}
