package httpapi

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/network/reload"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// detachedStream is a response whose handler has written "first", and tried to detach it.
type detachedStream struct {
	server  *Server
	client  net.Conn
	body    io.Reader
	revoked atomic.Bool

	rest http.ResponseWriter
	end  func(complete bool)
	gone context.Context
}

const getStream = "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"

// detach must run in a synctest bubble. Its connection has no buffer, so a write blocks until the
// client reads.
func detach(t *testing.T, text string) *detachedStream {
	t.Helper()
	s := &Server{
		options:  Options{Logger: slog.New(slog.DiscardHandler), ForKeys: func(*http.Request) bool { return false }},
		admitted: admitted{requests: make(map[*request]struct{})},
		limit:    limit{most: 10},
	}
	d := &detachedStream{server: s}
	var gone func()
	d.gone, gone = context.WithCancel(t.Context())
	stream := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		io.WriteString(w, "first")
		d.rest, d.end = s.Detach(w, r, gone)
	})
	s.server = s.serverFor(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		s.admitted.serve(stream, w, r, func() bool { return !d.revoked.Load() })
	}))
	var l net.Listener
	d.client, l = faultnet.Pipe()
	s.wg.Go(func() { s.err = s.server.Serve(limitedListener{l, &s.limit}) })
	go s.admitted.abortRevoked(t.Context())
	t.Cleanup(func() {
		d.client.Close()
		s.Stop()
	})
	fmt.Fprint(d.client, text)
	resp, err := http.ReadResponse(bufio.NewReader(d.client), nil)
	if err != nil {
		t.Fatal(err)
	}
	d.body = resp.Body
	if _, err := io.ReadFull(d.body, make([]byte, len("first"))); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
	return d
}

func (d *detachedStream) send(text string) error {
	io.WriteString(d.rest, text)
	return http.NewResponseController(d.rest).Flush()
}

// TestDetachedResponseEnds: the client can tell a complete response from an interrupted one. Until
// then, the connection and its traffic are counted.
func TestDetachedResponseEnds(t *testing.T) {
	for complete, wantErr := range map[bool]error{true: nil, false: io.ErrUnexpectedEOF} {
		synctest.Test(t, func(t *testing.T) {
			d, large := detach(t, getStream), strings.Repeat("x", 100_000)
			go func() {
				if open, sockets := d.server.Connections(), len(d.server.Sockets()); open != 1 || sockets != 1 {
					t.Errorf("%d connections and %d sockets; want 1", open, sockets)
				}
				tally, sent := census.Tally{}, 0.0
				d.server.Sample(tally, func() { d.send("small"); d.send(""); d.send(large) })
				for _, client := range tally {
					sent += client.BytesOut
				}
				if sent < float64(len(large)) {
					t.Errorf("the sample counted %v bytes; want over %d", sent, len(large))
				}
				d.end(complete)
			}()
			if got, err := io.ReadAll(d.body); string(got) != "small"+large || err != wantErr {
				t.Errorf("complete is %v: read %.20q (%d bytes), then %v; want everything, then %v", complete, got, len(got), err, wantErr)
			}
			synctest.Wait()
			if open, requests := d.server.Connections(), len(d.server.admitted.requests); open+requests != 0 {
				t.Errorf("%d connections and %d requests remain", open, requests)
			}
		})
	}
}

// TestOnlyPlainHTTP11IsDetached: an HTTP/1.0 response has no chunks, and net/http must deal with an
// unread body.
func TestOnlyPlainHTTP11IsDetached(t *testing.T) {
	for _, request := range []string{"GET / HTTP/1.0\r\n\r\n", "GET / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1\r\n\r\nx"} {
		synctest.Test(t, func(t *testing.T) {
			if d := detach(t, request); d.rest != nil {
				t.Errorf("%q was detached", request)
				d.end(false)
			}
		})
	}
}

func TestDetachedResponseNoticesThatItsClientLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := detach(t, getStream)
		defer d.end(true)
		if time.Sleep(time.Hour); d.gone.Err() != nil {
			t.Error("an idle client counts as gone")
		}
		d.client.Close()
		if synctest.Wait(); d.gone.Err() == nil {
			t.Error("the client has left, and nobody was notified")
		}
	})
}

// TestFailedWriteInterruptsDetachedResponse: the last chunk must not follow a gap.
func TestFailedWriteInterruptsDetachedResponse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := detach(t, getStream)
		http.NewResponseController(d.rest).SetWriteDeadline(time.Now().Add(time.Second))
		if err := d.send("lost"); err == nil {
			t.Error("a write succeeded although the client did not read")
		}
		go d.end(true)
		if _, err := io.ReadAll(d.body); err != io.ErrUnexpectedEOF {
			t.Errorf("the response ended with %v; want it interrupted", err)
		}
	})
}

// TestStuckDetachedResponseIsAborted: neither a revocation nor a stop waits for a client that does
// not read, even if it has sent more, which hides that it leaves.
func TestStuckDetachedResponseIsAborted(t *testing.T) {
	for name, c := range map[string]struct {
		cause  func(*detachedStream)
		within time.Duration
	}{
		"revoked": {func(d *detachedStream) { d.revoked.Store(true); time.Sleep(2 * reload.Period) }, 2 * reload.Period},
		"stopped": {func(d *detachedStream) { d.server.Stop() }, stopTime},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d, began := detach(t, getStream), time.Now()
				fmt.Fprint(d.client, "G")
				var ended atomic.Bool
				go func() {
					http.NewResponseController(d.rest).SetWriteDeadline(began.Add(time.Hour))
					d.send("stuck")
					<-d.gone.Done()
					ended.Store(true)
					d.end(true)
				}()
				c.cause(d)
				if took := time.Since(began); !ended.Load() || took > c.within {
					t.Errorf("after %v, ended is %v; want it to end within %v", took, ended.Load(), c.within)
				}
			})
		})
	}
}
