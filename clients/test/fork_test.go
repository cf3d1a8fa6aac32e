//go:build clients

package clients_test

import (
	"testing"

	"github.com/watchcast/watchcast/node/nodetest"
)

// TestMirrorAfterAFork: servers for Python load a program once and fork it. The mirror follows the changes in each process.
func TestMirrorAfterAFork(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	put(t, n, "app.a", "1")
	p := start(t, nil, python.script("forked"), n.HTTPURL())
	for _, value := range []string{"1", "end"} {
		put(t, n, "app.a", value)
		for waiting := map[string]bool{"parent " + value: true, "child " + value: true}; len(waiting) > 0; {
			delete(waiting, p.line())
		}
	}
}
