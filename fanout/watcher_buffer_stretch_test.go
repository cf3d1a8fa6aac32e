package fanout

import (
	"fmt"
	"testing"
)

// TestLargeBatchStretchesTheBuffer: the stretch is bounded, applies only to a cluster's large batches, and ends with the backlog.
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
			put(largeBatch, true)
			put(16, true) // the ordinary places are still free
			put(largeBatch, true)
			put(smallBatch+1, false)
			drain()
			put(17, false)
			put(smallBatch, false)
			put(largeBatch+1, false)
			drain()
			put(smallBatch+1, true)
		})
	}
}
