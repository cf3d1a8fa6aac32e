package node

import (
	"fmt"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

const (
	stuckPuts  = 1000
	stuckValue = 24 << 10 // length of a value; all together exceed the buffers of the broker and the kernel for a connection

	// stuckRatio is the largest accepted ratio of the times for writes. It is far above the noise
	// of a busy machine, and far below the ratio if a put waited for a watcher.
	stuckRatio = 3
)

// TestStuckWatchers writes to two nodes in turn. One of them has a watcher and a subscriber that never
// read. Its writes take no longer, and its healthy watchers miss nothing.
func TestStuckWatchers(t *testing.T) {
	t.Parallel()
	free, burdened := lead(t, single(t)), lead(t, single(t))
	stuckWatcher := watch(t, burdened, ">", fanout.WithBuffer(10))
	natstest.NeverRead(t, burdened.NATSURL())
	healthy := watch(t, burdened, ">", fanout.WithBuffer(stuckPuts))
	published := subscribe(t, connect(t, burdened.NATSURL()), ">")

	ctx := bounded(t)
	value := make([]byte, stuckValue)
	revisions := make([]uint64, stuckPuts)
	timed := func(n *Node, key string) (uint64, time.Duration) {
		begin := time.Now()
		revision, err := n.Put(ctx, key, value)
		if err != nil {
			t.Fatalf("put %s: %v", key, err)
		}
		return revision, time.Since(begin)
	}
	var without, with time.Duration
	for i := range stuckPuts {
		key := fmt.Sprintf("key.%d", i)
		_, took := timed(free, key)
		without += took
		revisions[i], took = timed(burdened, key)
		with += took
	}
	t.Logf("%d puts: %v without stuck watchers, %v with", stuckPuts, without, with)
	if with > stuckRatio*without {
		t.Errorf("%d puts took %v with stuck watchers and %v without", stuckPuts, with, without)
	}

	for i, revision := range revisions {
		if e := next(t, healthy); e.Revision != revision || e.Control() {
			t.Fatalf("event %d of the healthy watcher is %v of revision %d; want revision %d", i, e.Op, e.Revision, revision)
		}
	}
	events := published.seen(revisions[stuckPuts-1])
	if len(events) != stuckPuts {
		t.Fatalf("the healthy subscriber received %d events; want %d", len(events), stuckPuts)
	}
	for i, e := range events {
		if e.Revision != revisions[i] {
			t.Fatalf("event %d of the healthy subscriber is revision %d; want %d", i, e.Revision, revisions[i])
		}
	}
	published.noResets()

	// The stuck watchers were really stuck: they are told of a loss, or were disconnected.
	lost := 0
	for i := 0; i < stuckPuts; i++ {
		e := next(t, stuckWatcher)
		if e.Op == fanout.Lagged && e.PrevRevision == revisions[i] {
			from := i
			for i < stuckPuts-1 && revisions[i] < e.Revision {
				i++
			}
			lost += i + 1 - from
		} else if e.Revision != revisions[i] {
			t.Fatalf("event %d of the stuck watcher is %v of revision %d; want revision %d", i, e.Op, e.Revision, revisions[i])
		}
	}
	if lost < stuckPuts/2 {
		t.Errorf("the stuck watcher was told that %d events were lost; want nearly all of %d", lost, stuckPuts)
	}
	eventually(t, "the broker cuts the stuck subscriber off", func() bool { return burdened.broker.Server.NumSlowConsumers() > 0 })
}
