package history_test

import (
	"fmt"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/internal/client/batches"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// putMany writes the keys k.0000 and so on.
func putMany(t *testing.T, c *nats.Client, keys int, value []byte) {
	t.Helper()
	must(c.Import(wait.Bounded(t), func(yield func(nats.Operation, error) bool) {
		for i := 0; i < keys && yield(nats.Operation{Key: fmt.Sprintf("k.%04d", i), Value: value}, nil); {
			i++
		}
	}, nil))(t)
}

// TestRevertReadsOldValuesInOneStream: that includes keys that were absent, or are now.
func TestRevertReadsOldValuesInOneStream(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	conn := clustertest.Connect(t, n.NATSURL())
	ctx, c := wait.Bounded(t), clustertest.ClientOn(t, conn)
	putMany(t, c, 200, []byte("good"))
	good, want := n.Revision(), clustertest.KeysOf(t, n, ">")
	putMany(t, c, 300, []byte("bad"))
	must(c.DeleteAll(ctx, "k.0007"))(t)

	before := conn.Stats().OutMsgs
	plan := must(c.PlanRevert(ctx, "k.>", good))(t)
	if sent := conn.Stats().OutMsgs - before; len(plan) != 300 || sent >= 100 {
		t.Errorf("a plan of %d keys took %d messages; want 300 keys in a few", len(plan), sent)
	}
	must(c.Revert(ctx, plan))(t)
	wantKeys(t, n, want)
}

func TestLargeDeleteSendsLongBatchesAndReadsNoValues(t *testing.T) {
	t.Parallel()
	const keys, size = 4*batches.LongPart + nats.MaxOperations + 5, 500
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	conn := clustertest.Connect(t, n.NATSURL())
	ctx, c := wait.Bounded(t), clustertest.ClientOn(t, conn)
	putMany(t, c, keys, make([]byte, size))
	written, before := n.Revision(), conn.Stats().InBytes
	if deleted := must(c.DeleteAll(ctx, "k.>"))(t); deleted != keys {
		t.Errorf("%d keys were deleted; want %d", deleted, keys)
	}
	if received := conn.Stats().InBytes - before; received >= keys*size {
		t.Errorf("the client received %d bytes; want only the keys", received)
	}

	var got []int
	for next := uint64(0); next == 0 || next > written; {
		for _, r := range must(c.Timeline(ctx, "k.>", nats.TimelineQuery{Limit: 2, Before: next}))(t).Revisions {
			if next = r.Revision; next > written {
				got = append(got, len(r.Changes))
			}
		}
	}
	slices.Sort(got) // batches may overtake each other
	if want := []int{5, 128, 1152, 1152, 1152, 1152}; !slices.Equal(got, want) {
		t.Errorf("the revisions have these lengths: %v; want %v", got, want)
	}
}
