package embedded_test

import (
	"fmt"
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

// TestFollowerCatchesUpBeforeItCloses: the leader acknowledges a write before its followers have applied it.
func TestFollowerCatchesUpBeforeItCloses(t *testing.T) {
	t.Parallel()
	wait.Retry(t, func() error {
		leader, followers := clustertest.Split(t, clustertest.StartCluster(t, 3))
		n := followers[0]
		for range 5 {
			ctx := wait.Bounded(t)
			w, err := n.Watch(ctx, "a")
			if err != nil {
				t.Fatal(err)
			}
			wait.Eventually(t, "the follower is current", func() bool { return n.Leader() != "" && w.Stale() == nil })
			var last, seen uint64
			for range 5 {
				last = clustertest.Put(t, leader, "a", "1")
			}
			if err := n.Close(); err != nil {
				t.Fatal(err)
			}
			for e := range w.Events() {
				seen = e.Revision
			}
			if seen != last {
				return fmt.Errorf("the events on %s end at revision %d; want %d", n.ID(), seen, last)
			}
			n = clustertest.Restart(t, n)
		}
		return nil
	})
}
