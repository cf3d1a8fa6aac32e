package keytree

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// TestTreeModel compares a tree and its copies with maps.
func TestTreeModel(t *testing.T) {
	var names [5000]string
	for i := range names {
		names[i] = fmt.Sprintf("%04d", i)
	}
	rapid.Check(t, func(rt *rapid.T) {
		type state struct {
			tree Tree[uint64]
			want map[string]uint64
		}
		states := []*state{{want: map[string]uint64{}}}
		revision := uint64(0)
		pick := func(t *rapid.T) *state { return states[rapid.IntRange(0, len(states)-1).Draw(t, "state")] }
		set := func(t *rapid.T, s *state, key string) {
			revision++
			if old := s.tree.Set(key, revision, revision); old != s.want[key] {
				t.Fatalf("set %s returned %d, want %d", key, old, s.want[key])
			}
			s.want[key] = revision
		}
		remove := func(t *rapid.T, s *state, key string) {
			if old := s.tree.Delete(key); old != s.want[key] {
				t.Fatalf("delete %s returned %d, want %d", key, old, s.want[key])
			}
			delete(s.want, key)
		}
		rt.Repeat(map[string]func(*rapid.T){
			"set": func(t *rapid.T) {
				s, first := pick(t), rapid.IntRange(0, 4999).Draw(t, "first")
				for i := range rapid.SampledFrom([]int{1, 100, 3000}).Draw(t, "count") {
					set(t, s, names[(first+i*7)%5000])
				}
			},
			"delete": func(t *rapid.T) {
				s, first := pick(t), rapid.IntRange(0, 4999).Draw(t, "first")
				for i := range rapid.SampledFrom([]int{1, 100, 3000}).Draw(t, "count") {
					remove(t, s, names[(first+i)%5000])
				}
			},
			"copy": func(t *rapid.T) {
				if s := pick(t); len(states) < 4 {
					states = append(states, &state{s.tree.Copy(), maps.Clone(s.want)})
				}
			},
			"": func(t *rapid.T) {
				s := pick(t)
				prefix := fmt.Sprintf("%04d", rapid.IntRange(0, 4999).Draw(t, "prefix"))[:rapid.IntRange(0, 4).Draw(t, "length")]
				start := fmt.Sprintf("%04d", rapid.IntRange(0, 4999).Draw(t, "start"))
				least := rapid.Uint64Range(0, revision+1).Draw(t, "least")
				var got, want []uint64
				c, steps := s.tree.From(prefix, start, least), math.MaxInt
				for v, ok := c.Next(&steps); ok; v, ok = c.Next(&steps) {
					got = append(got, v)
				}
				for _, key := range names { // in order
					if s.want[key] > 0 && strings.HasPrefix(key, prefix) && key >= start && s.want[key] >= least {
						want = append(want, s.want[key])
					}
				}
				if !slices.Equal(got, want) {
					t.Fatalf("from %s with prefix %q and revision %d: %v, want %v", start, prefix, least, got, want)
				}
				if s.tree.Len() != len(s.want) || s.tree.Get(start) != s.want[start] {
					t.Fatalf("%d keys, %s is %d; want %d, %d", s.tree.Len(), start, s.tree.Get(start), len(s.want), s.want[start])
				}
				below := 0
				for key := range s.want {
					if key < start {
						below++
					}
				}
				if got := s.tree.Rank(start); got != below {
					t.Fatalf("%d keys below %s, want %d", got, start, below)
				}
				if s.tree.root != nil {
					checkNode(t, s.tree.root)
				}
			},
		})
	})
}

// checkNode checks what a search relies on, and that nodes are neither too large nor mostly empty.
func checkNode(t *rapid.T, n *treeNode[uint64]) (depth int) {
	if n.size() > maxTreeNode {
		t.Fatalf("a node has %d elements", n.size())
	}
	for i, c := range n.children {
		if below := checkNode(t, c.node); i > 0 && below != depth {
			t.Fatalf("leaves at depths %d and %d", below, depth)
		} else {
			depth = below
		}
		if c.newest != c.node.newest() {
			t.Fatalf("newest is %d, want %d", c.newest, c.node.newest())
		}
		if c.keys != c.node.keys() {
			t.Fatalf("a child counts %d keys, want %d", c.keys, c.node.keys())
		}
		if i > 0 && n.children[i-1].node.size()+c.node.size() <= maxTreeNode/4 {
			t.Fatalf("two neighbours have only %d and %d elements", n.children[i-1].node.size(), c.node.size())
		}
	}
	if !slices.IsSortedFunc(n.items, func(a, b treeItem[uint64]) int { return cmp.Compare(a.key, b.key) }) {
		t.Fatalf("items out of order")
	}
	return depth + 1
}

// TestAscendingInsertsFillTheirLeaves: that also holds below the tree's highest key.
func TestAscendingInsertsFillTheirLeaves(t *testing.T) {
	const leaves = 40
	var tree Tree[int]
	tree.Set("z", 1, 0)
	for i := range leaves * maxTreeNode {
		tree.Set(fmt.Sprintf("%04d", i), 1, i)
	}
	if got := len(tree.root.children); got > leaves+2 || tree.root.children[0].node.children != nil {
		t.Errorf("the root has %d children; want about %d leaves", got, leaves)
	}
}
