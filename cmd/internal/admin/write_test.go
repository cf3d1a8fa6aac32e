package admin

import (
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestWritesOverHTTPHaveADeadline: a small first write asks for the clock, and a large one is
// uploaded once.
func TestWritesOverHTTPHaveADeadline(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, func(c *node.Config) { c.HTTP = "127.0.0.1:0" })
	for size, wantAsks := range map[int]int{1: 1, 100 << 10: 0} {
		link := faultnet.NewLink(t, strings.TrimPrefix(n.HTTPURL(), "http://"), faultnet.Recording)
		resp, err := httpFlags{HTTP: link.Addr()}.sendWrite(t.Context(), new(protocol.Clock), http.MethodPut, "/v1/kv/k", nil, make([]byte, size))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		asks := link.Count("Watch-Window: ask")
		if limited := link.Count("Watch-Window: ") - asks; resp.StatusCode != http.StatusOK || asks != wantAsks || limited == 0 {
			t.Errorf("a put of %d bytes got %s after %d attempts without a deadline and %d with one; want 200, %d and at least 1", size, resp.Status, asks, limited, wantAsks)
		}
	}
}
