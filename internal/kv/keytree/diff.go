package keytree

import (
	"iter"
	"slices"
)

// Diff yields, in key order, the old and the new value of each key whose value differs between two
// trees. An absent key has the zero value. Diff skips the nodes that the trees share, so for copies
// of one tree its cost follows the changes.
func Diff[V comparable](from, to *Tree[V]) iter.Seq2[V, V] {
	return func(yield func(old, next V) bool) {
		a, b := unsharedItems(from.root, to.root)
		for len(a) > 0 || len(b) > 0 {
			var old, next V
			inA, inB := len(a) > 0, len(b) > 0
			if inA && inB {
				inA, inB = a[0].key <= b[0].key, b[0].key <= a[0].key
			}
			if inA {
				old, a = a[0].value, a[1:]
			}
			if inB {
				next, b = b[0].value, b[1:]
			}
			if old != next && !yield(old, next) {
				return
			}
		}
	}
}

// unsharedItems descends both trees a level at a time, and returns the items of the leaves that only
// one of them has. Either root may be nil.
func unsharedItems[V any](from, to *treeNode[V]) (a, b []treeItem[V]) {
	levels := [2][]*treeNode[V]{{from}, {to}}
	for deeper := true; deeper; {
		deeper = false
		trees := make(map[*treeNode[V]]int)
		for _, n := range slices.Concat(levels[0], levels[1]) {
			trees[n]++
		}
		for i, level := range levels {
			levels[i] = nil
			for _, n := range level {
				switch {
				case n == nil || trees[n] == 2:
				case n.children == nil:
					levels[i] = append(levels[i], n)
				default:
					deeper = true
					for _, c := range n.children {
						levels[i] = append(levels[i], c.node)
					}
				}
			}
		}
	}
	return itemsOf(levels[0]), itemsOf(levels[1])
}

func itemsOf[V any](leaves []*treeNode[V]) []treeItem[V] {
	parts := make([][]treeItem[V], len(leaves))
	for i, n := range leaves {
		parts[i] = n.items
	}
	return slices.Concat(parts...)
}
