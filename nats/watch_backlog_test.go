package nats

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

// TestBacklogKeepsOrder pushes and pops across the ends of blocks.
func TestBacklogKeepsOrder(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 2))
	var b backlog
	var pushed, popped uint64
	for range 500 {
		for range random.IntN(3 * blockSize) {
			b.push(Update{Revision: pushed})
			pushed++
		}
		if n := b.len(); n != int(pushed-popped) || n > 0 && (b.oldest().Revision != popped || b.newest().Revision != pushed-1) {
			t.Fatalf("the backlog has %d updates, want those from %d to %d", n, popped, pushed-1)
		}
		for range random.IntN(4 * blockSize) {
			u, ok := b.pop()
			if ok != (popped < pushed) || ok && u.Revision != popped {
				t.Fatalf("pop() = %d, %v; want %d, %v", u.Revision, ok, popped, popped < pushed)
			}
			popped = min(popped+1, pushed)
		}
		if popped == pushed && b.first != nil {
			t.Fatal("the empty backlog holds a block, want none")
		}
	}
}

// TestBacklogCountsEachChangeOfABatch: a mirror gets a large batch as one update, which must not let
// it exceed the limits.
func TestBacklogCountsEachChangeOfABatch(t *testing.T) {
	t.Parallel()
	const size = 100
	for _, o := range []WatchOptions{{MaxPending: size}, {MaxPendingBytes: size * itemOverhead}} {
		w := kindOfWatch{o, mirrorKind.spec}.synced(t, ">")
		for i := range uint32(size) {
			w.arrive(fanout.Event{Key: fmt.Sprint("k", i), Revision: 11, Batch: i, BatchSize: size}, "10")
		}
		if !w.backlog.full() || w.backlog.halfEmpty() {
			t.Errorf("%+v: the backlog has room after %d changes, want none", o, size)
		}
		u, _, _ := w.take()
		if u.Revision != 11 || len(u.earlier) != size-1 {
			t.Fatalf("%+v: the update has revision %d and %d earlier changes, want 11 and %d", o, u.Revision, len(u.earlier), size-1)
		}
		for i, e := range append(u.earlier, u.Event) {
			if e == nil || int(e.Batch) != i {
				t.Fatalf("%+v: change %d is %v, want that event of the batch", o, i, e)
			}
		}
		if b := w.backlog; b.count != 0 || b.earlier != 0 || b.bytes != 0 {
			t.Errorf("%+v: the empty backlog is %+v, want no changes or bytes", o, b)
		}
	}
}
