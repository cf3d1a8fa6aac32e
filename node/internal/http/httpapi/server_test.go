package httpapi

import (
	"bufio"
	"fmt"
	"log/slog"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// TestIdleConnection: an idle connection stays open for longer than common proxies and Go's client
// keep theirs. If the node closed it at the same moment, the request could fail.
func TestIdleConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{options: Options{Logger: slog.New(slog.DiscardHandler), ForKeys: func(*http.Request) bool { return false }}}
		server := s.serverFor(http.HandlerFunc(healthy))
		client, l := faultnet.Pipe()
		go server.Serve(l)
		defer server.Close()
		responses := bufio.NewReader(client)
		for _, idle := range []time.Duration{0, 60 * time.Second, 90 * time.Second} {
			time.Sleep(idle + time.Second)
			if _, err := fmt.Fprint(client, "GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"); err != nil {
				t.Fatalf("after %v: %v", idle, err)
			}
			resp, err := http.ReadResponse(responses, nil)
			if err != nil {
				t.Fatalf("after %v: %v", idle, err)
			}
			bufio.NewReader(resp.Body).ReadString('\n')
			resp.Body.Close()
		}
	})
}

// TestFrozenHTTP2Client: a handler does not stay blocked on a connection that accepts no data.
func TestFrozenHTTP2Client(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &Server{options: Options{Logger: slog.New(slog.DiscardHandler), ForKeys: func(*http.Request) bool { return false }}}
		var blocked atomic.Bool
		server := s.serverFor(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			blocked.Store(true)
			defer blocked.Store(false)
			w.Write(make([]byte, 32<<10))
		}))
		server.Protocols = new(http.Protocols)
		server.Protocols.SetUnencryptedHTTP2(true)
		client, l := faultnet.Pipe()
		defer client.Close()
		go server.Serve(l)
		defer server.Close()
		const (
			preface  = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
			settings = "\x00\x00\x00\x04\x00\x00\x00\x00\x00"
			get      = "\x00\x00\x03\x01\x05\x00\x00\x00\x01\x82\x86\x84" // HEADERS for GET /
		)
		if _, err := fmt.Fprint(client, preface, settings, get); err != nil {
			t.Fatal(err)
		}
		for _, want := range []bool{true, false} {
			time.Sleep(16 * time.Second)
			synctest.Wait()
			if blocked.Load() != want {
				t.Fatalf("blocked = %v; want the handler to be blocked for 30 s", !want)
			}
		}
	})
}
