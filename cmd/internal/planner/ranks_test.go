package planner

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// rerank stores the ranks of keys at a revision, and returns how many have changed.
func rerank(t *testing.T, keys []storedRank, revision int) (written int) {
	t.Helper()
	for i, rank := range assignRanks(keys) {
		if !rank.IsRank() || i > 0 && rank <= keys[i-1].place {
			t.Fatalf("at revision %d, key %d of %d has the rank %d, which is invalid or out of order", revision, i, len(keys), rank)
		}
		if keys[i].place != rank {
			keys[i] = storedRank{rank, uint64(revision)}
			written++
		}
	}
	return written
}

func TestRanksStayInOrderThroughEdits(t *testing.T) {
	t.Parallel()
	random := rand.New(rand.NewPCG(1, 1))
	for range 200 {
		keys := make([]storedRank, random.IntN(30))
		for i := range keys { // as other imports or a client may have left them
			keys[i].place = []form.Place{0, 1, 2, 3, 500, form.MaxRank - 1, form.MaxRank, form.WholeFile}[random.IntN(8)]
		}
		for revision := 1; revision < 30; revision++ {
			rerank(t, keys, revision)
			if written := rerank(t, keys, revision); written != 0 {
				t.Fatalf("a rerun has written %d keys", written)
			}
			keys = slices.Insert(keys, min(random.IntN(3)*random.IntN(30), len(keys)), make([]storedRank, random.IntN(40))...)
		}
	}
	keys := make([]storedRank, maxRanked)
	keys[0].place, keys[maxRanked-1].place = 1, 2
	rerank(t, keys, 1)
}

func TestRepeatedInsertsRewriteFewKeys(t *testing.T) {
	t.Parallel()
	for name, position := range map[string]func(n int) int{
		"at the top": func(int) int { return 0 }, "after the first": func(int) int { return 1 },
		"before the last": func(n int) int { return n - 1 }, "at the end": func(n int) int { return n },
	} {
		keys, total := make([]storedRank, 4000), 0
		rerank(t, keys, 1)
		for i := 1; i <= 200; i++ {
			keys = slices.Insert(keys, position(len(keys)), storedRank{})
			if total += rerank(t, keys, 1+i); total > i && i <= 30 || total > 4*200 {
				t.Fatalf("%d inserts %s have written %d keys", i, name, total)
			}
		}
	}
}
