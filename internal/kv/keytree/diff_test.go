package keytree

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// Diff finds every change between copies of a tree that grows and shrinks by several levels, and
// between unrelated trees.
func TestDiff(t *testing.T) {
	const keys = 6000
	random, names := rand.New(rand.NewPCG(1, 1)), make([]string, keys)
	for i := range names {
		names[i] = fmt.Sprintf("%04d", i)
	}
	var tree Tree[int]
	versions := []Tree[int]{{}}
	for round := range 60 {
		for start, n := random.IntN(keys), []int{0, 1, 100, keys}[random.IntN(4)]; n > 0; n-- {
			if i := (start + n) % keys; round%3 == 0 {
				tree.Delete(names[i])
			} else {
				tree.Set(names[i], 1, 1+i*2+random.IntN(2))
			}
		}
		versions = append(versions, tree.Copy())
		for _, from := range []Tree[int]{versions[round], versions[random.IntN(len(versions))]} {
			var got, want [][2]int
			for old, next := range Diff(&from, &tree) {
				got = append(got, [2]int{old, next})
			}
			for _, name := range names {
				if old, next := from.Get(name), tree.Get(name); old != next {
					want = append(want, [2]int{old, next})
				}
			}
			if !slices.Equal(got, want) {
				t.Fatalf("round %d: got %d differences, want %d", round, len(got), len(want))
			}
		}
	}
}

func TestDiffSkipsSharedNodes(t *testing.T) {
	var tree Tree[int]
	for i := range 10_000 {
		tree.Set(fmt.Sprint(i), 1, 1)
	}
	before := tree.Copy()
	tree.Set("5000", 2, 2)
	if a, b := unsharedItems(before.root, tree.root); len(a) > maxTreeNode || len(b) > maxTreeNode {
		t.Errorf("one change compares %d with %d items, want one leaf of each tree", len(a), len(b))
	}
}
