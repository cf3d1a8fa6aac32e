package fanout

import (
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/internal/kv/sizes"
)

// TestLargeBatchStretchesTheBuffer: the stretch is bounded, applies only to a cluster's large
// batches, and ends with the backlog.
func TestLargeBatchStretchesTheBuffer(t *testing.T) {
	for _, policy := range []Policy{DropNewest, DropOldest, Cancel} {
		t.Run(policy.String(), func(t *testing.T) {
			b, revision := &buffer{limit: 16, policy: policy}, uint64(0)
			put := func(size int, fits bool) {
				t.Helper()
				keys := make([]string, size)
				for i := range keys {
					keys[i] = fmt.Sprint("k.", i)
				}
				revision++
				if dropped, _, cancel := b.put(batchOf(revision, keys...)); (dropped == 0 && !cancel) != fits {
					t.Fatalf("batch %d, of %d changes: %d dropped, cancel %v; want it to fit: %v", revision, size, dropped, cancel, fits)
				}
			}
			drain := func() {
				for b.take() != nil {
				}
			}
			put(sizes.LargeBatch, true)
			put(16, true) // the ordinary places are still free
			put(sizes.LargeBatch, true)
			put(sizes.Batch+1, false)
			drain()
			put(17, false)
			put(sizes.Batch, false)
			put(sizes.LargeBatch+1, false)
			drain()
			put(sizes.Batch+1, true)
		})
	}
}
