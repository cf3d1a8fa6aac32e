package embedded_test

import (
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestCloseKeepsAcknowledgedChanges uses so many watchers that the dispatcher is behind the writes.
func TestCloseKeepsAcknowledgedChanges(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t, off, func(c *node.Config) { c.InMemory, c.DataDir = true, "" })
	ctx, watchers := wait.Bounded(t), make([]*fanout.Watcher, 20_000)
	for i := range watchers {
		var err error
		if watchers[i], err = n.Watch(ctx, "app.>"); err != nil {
			t.Fatal(err)
		}
	}
	var last uint64
	for range 20 {
		last = clustertest.Put(t, n, "app.a", "1")
	}
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	for _, w := range watchers {
		var seen uint64
		for e := range w.Events() {
			seen = e.Revision
		}
		if seen != last {
			t.Fatalf("a watcher's events end at revision %d; want %d", seen, last)
		}
	}
}
