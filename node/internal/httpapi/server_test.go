package httpapi

import (
	"bufio"
	"fmt"
	"log/slog"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
)

// TestIdleConnection: an idle connection stays open for longer than common proxies and Go's client keep theirs. If the
// node closed it at the same moment, the request could fail.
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
