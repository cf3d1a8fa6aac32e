package nats

import (
	"math/rand/v2"
	"testing"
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
		seen := 0
		for i, u := range b.all() {
			seen++
			if u.Revision != popped+uint64(i) {
				t.Fatalf("position %d has update %d, want %d", i, u.Revision, popped+uint64(i))
			}
		}
		if seen != int(pushed-popped) || seen > 0 && (b.oldest().Revision != popped || b.newest().Revision != pushed-1) {
			t.Fatalf("the backlog has %d updates, want %d to %d", seen, popped, pushed-1)
		}
		for range random.IntN(4 * blockSize) {
			u, ok := b.pop()
			if ok != (popped < pushed) || ok && u.Revision != popped {
				t.Fatalf("popped %d, %v; want %d of %d", u.Revision, ok, popped, pushed)
			}
			popped = min(popped+1, pushed)
		}
		if popped == pushed && b.first != nil {
			t.Fatal("an empty backlog keeps a block")
		}
	}
}
