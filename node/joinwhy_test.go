package node

import (
	"context"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestJoiningNodeTellsWhy: while nobody answers at the address to join, the node says so to those who ask whether it is
// ready.
func TestJoiningNodeTellsWhy(t *testing.T) {
	t.Parallel()
	c := serving(t)
	c.ID, c.HTTP, c.Raft, c.Join = "n2", freeport.Address(t), freeport.Address(t), "http://"+freeport.Address(t)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		if n, err := Start(ctx, c); err == nil {
			t.Error("it has joined")
			n.Close()
		}
	}()
	defer func() { cancel(); <-ended }()
	eventually(t, "it tells that the connection is refused", func() bool {
		resp, err := http.Get("http://" + c.HTTP + "/readyz")
		if err != nil {
			return false
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		return err == nil && strings.Contains(string(text), "not a member yet: ") && strings.Contains(string(text), "connection refused")
	})
}
