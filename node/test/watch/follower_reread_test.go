package watch_test

import (
	"errors"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/documented"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestReadAfterLaggedOnEveryNode: the read that docs/guide/in-process.md shows for Lagged also works on
// followers.
func TestReadAfterLaggedOnEveryNode(t *testing.T) {
	t.Parallel()
	documented.Open(t, "../../../docs/guide/in-process.md").Says(`n.List(ctx, "app.>", node.Stale(0))`, 0, 0)
	nodes, ctx := nodetest.Cluster(t, 3), wait.Bounded(t)
	for i, n := range nodes {
		w, err := n.Watch(ctx, "app.>", fanout.WithBuffer(1))
		if err != nil {
			t.Fatal(err)
		}
		defer w.Stop()
		wait.Eventually(t, "the leader accepts a batch that overflows the buffer", func() bool {
			for _, writer := range nodes {
				if _, err = writer.Batch(ctx, []node.Op{node.OpPut("app.a", nil), node.OpPut("app.b", nil)}); !errors.Is(err, node.ErrNotLeader) {
					break
				}
			}
			return err == nil
		})
		e, err := w.Next(ctx)
		if err != nil || e.Op != fanout.Lagged {
			t.Fatalf("node %d: event = %v, %v; want Lagged", i, e, err)
		}
		if keys, err := n.List(ctx, "app.>", node.Stale(0)); err != nil || keys.Revision < e.Revision {
			t.Errorf("node %d: List is at revision %d, %v; want at least %d", i, keys.Revision, err, e.Revision)
		}
	}
}
