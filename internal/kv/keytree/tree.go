// Package keytree provides a copy-on-write ordered map from keys to values with revisions, for
// packages fsm, raftwatch and fanout.
package keytree

import (
	"iter"
	"math"
	"slices"
	"strings"
)

// Tree is an ordered map from keys to values with revisions. Each subtree records its highest
// revision, so a search for the changes since a revision skips unchanged subtrees of any size; see
// [Cursor]. It also records its number of keys, so keys can be counted without visiting them; see
// [Tree.Rank].
//
// It is a B+ tree, with values only in the leaves. Copying takes constant time: the copy and the
// original share their nodes, and each clones a shared node before changing it.
//
// The zero Tree is empty. One goroutine at a time may change or copy a tree. Any number may read it
// while nobody changes it, so a copy that is never changed needs no lock.
type Tree[V any] struct {
	root  *treeNode[V] // nil for an empty tree
	owner *treeOwner   // owner of the nodes that the tree may change
	size  int
}

// treeOwner identifies a tree since its last copy. It is not zero-sized, because pointers to
// zero-sized values may be equal.
type treeOwner struct{ _ byte }

// treeNode is a leaf, which has items, or an inner node, which has children. Only the root may have
// fewer than two children.
type treeNode[V any] struct {
	owner    *treeOwner
	items    []treeItem[V]
	children []treeChild[V]
	// hint is the index of the node's last change. A search starts there, because the keys of a
	// bulk write are usually in order. Any value is correct.
	hint int32
	run  int32 // how many items in a row were each inserted right after the previous one, up to longRun
}

type treeItem[V any] struct {
	key      string
	revision uint64
	value    V
}

// treeChild is a node plus the summary that a search needs before descending into it. The node's
// keys are at least low, and below the next child's low. The tree's lowest child has low "".
type treeChild[V any] struct {
	low    string
	newest uint64 // highest revision in the node
	keys   int    // number of keys in the node
	node   *treeNode[V]
}

// childOf summarizes a node whose keys start at low.
func childOf[V any](low string, n *treeNode[V]) treeChild[V] {
	return treeChild[V]{low, n.newest(), n.keys(), n}
}

// maxTreeNode is the maximum number of items or children in a node. Smaller nodes make the tree
// deeper, and larger ones take longer to copy.
const maxTreeNode = 64

// longRun is the number of ascending inserts after which a leaf is split unevenly. They pay for the
// room that is wasted if no more follow.
const longRun = maxTreeNode / 4

// leafGrowth is how many items a leaf makes room for at a time. Keys that arrive out of order leave
// many leaves half full, and no quota counts the unused room.
const leafGrowth = maxTreeNode / 8

// find returns the index of key among the items, or where it would be inserted, and whether it
// exists.
func (n *treeNode[V]) find(key string) (int, bool) {
	low, high := 0, len(n.items)
	for step, mid := 0, min(int(n.hint), high-1); low < high; step++ {
		if n.items[mid].key < key {
			low = mid + 1
		} else {
			high = mid
		}
		mid = nextProbe(step, mid, low, high)
	}
	return low, low < len(n.items) && n.items[low].key == key
}

// child returns the index of the child whose range includes key.
func (n *treeNode[V]) child(key string) int {
	low, high := 1, len(n.children)
	for step, mid := 0, min(max(int(n.hint), 1), high-1); low < high; step++ {
		if n.children[mid].low <= key {
			low = mid + 1
		} else {
			high = mid
		}
		mid = nextProbe(step, mid, low, high)
	}
	return low - 1
}

// nextProbe returns the index that a search of low to high compares after last. The first step has
// compared the hint, so the second tries its neighbor.
func nextProbe(step, last, low, high int) int {
	switch {
	case step > 0:
		return (low + high) / 2
	case last < low:
		return low
	}
	return high - 1
}

func (n *treeNode[V]) size() int { return len(n.items) + len(n.children) }

// newest returns the highest revision in the node.
func (n *treeNode[V]) newest() uint64 { return n.newestUpTo(math.MaxUint64) }

// newestUpTo is newest for a node that has no revision above limit, so that it can stop there.
func (n *treeNode[V]) newestUpTo(limit uint64) (revision uint64) {
	for i := len(n.items) - 1; i >= 0 && revision < limit; i-- {
		revision = max(revision, n.items[i].revision)
	}
	for i := len(n.children) - 1; i >= 0 && revision < limit; i-- {
		revision = max(revision, n.children[i].newest)
	}
	return revision
}

// keys returns the number of keys in the node.
func (n *treeNode[V]) keys() int {
	keys := len(n.items)
	for i := range n.children {
		keys += n.children[i].keys
	}
	return keys
}

// Len returns the number of keys.
func (t *Tree[V]) Len() int { return t.size }

// Rank returns the number of keys that are below key.
func (t *Tree[V]) Rank(key string) (below int) {
	n := t.root
	if n == nil {
		return 0
	}
	for n.children != nil {
		i := n.child(key)
		for k := range i {
			below += n.children[k].keys
		}
		n = n.children[i].node
	}
	i, _ := n.find(key)
	return below + i
}

// Get returns the value of key, or the zero value.
func (t *Tree[V]) Get(key string) (value V) {
	n := t.root
	if n == nil {
		return value
	}
	for n.children != nil {
		n = n.children[n.child(key)].node
	}
	if i, ok := n.find(key); ok {
		return n.items[i].value
	}
	return value
}

// Copy returns a copy of the tree. It modifies the original, so it needs the same lock as a write.
func (t *Tree[V]) Copy() Tree[V] {
	t.owner = new(treeOwner)
	return Tree[V]{root: t.root, owner: new(treeOwner), size: t.size}
}

// own returns n if the tree may modify it, and otherwise a copy that it may.
func (t *Tree[V]) own(n *treeNode[V]) *treeNode[V] {
	if n.owner == t.owner {
		return n
	}
	c := &treeNode[V]{owner: t.owner}
	if n.children != nil {
		c.children = append(make([]treeChild[V], 0, min(len(n.children)+4, maxTreeNode+1)), n.children...)
	} else {
		c.items = append(make([]treeItem[V], 0, min(len(n.items)+4, maxTreeNode+1)), n.items...)
	}
	return c
}

// Set adds or replaces the value of a key. It returns the old value, or the zero value.
func (t *Tree[V]) Set(key string, revision uint64, value V) (old V) {
	if t.root == nil {
		t.owner = new(treeOwner)
		t.root = &treeNode[V]{owner: t.owner}
	}
	t.root = t.own(t.root)
	old, right := t.insert(t.root, treeItem[V]{key, revision, value}, true)
	if right.node != nil {
		t.root = &treeNode[V]{owner: t.owner, children: []treeChild[V]{childOf("", t.root), right}}
	}
	return old
}

// insert is Set within a node that the tree owns. Set last if the node is the rightmost of its
// level. If the node overflows, insert moves its upper half to a new node, which it returns.
func (t *Tree[V]) insert(n *treeNode[V], item treeItem[V], last bool) (old V, right treeChild[V]) {
	if n.children == nil {
		i, exists := n.find(item.key)
		follows := i == int(n.hint)+1
		n.hint = int32(i)
		if exists {
			old = n.items[i].value
			item.key = n.items[i].key // keep the existing string, which is shared with other structures
			n.items[i] = item
			return old, right
		}
		t.size++
		n.items = slices.Insert(withRoom(n.items), i, item)
		if n.run = min(n.run+1, longRun); !follows {
			n.run = 0
		}
		if len(n.items) > maxTreeNode {
			at := splitAt(i, len(n.items), last)
			if n.run == longRun { // it will probably continue, so the items before the new one stay
				at, n.run = max(at, i), 0
			}
			r := &treeNode[V]{owner: t.owner}
			if at > maxTreeNode-leafGrowth { // ascending inserts have filled this leaf, and will fill the next
				r.items = append(make([]treeItem[V], 0, maxTreeNode+1), n.items[at:]...)
				clear(n.items[at:])
				n.items = n.items[:at]
			} else {
				n.items, r.items = slices.Clone(n.items[:at]), slices.Clone(n.items[at:])
			}
			right = childOf(r.items[0].key, r)
		}
		return old, right
	}
	i := n.child(item.key)
	n.hint = int32(i)
	c := &n.children[i]
	c.node = t.own(c.node)
	before := t.size
	old, added := t.insert(c.node, item, last && i == len(n.children)-1)
	c.newest = max(c.newest, item.revision)
	c.keys += t.size - before
	if added.node == nil {
		return old, right
	}
	*c = childOf(c.low, c.node)
	n.children = slices.Insert(n.children, i+1, added)
	t.merge(n, i+2) // an uneven split can leave two small neighbors
	if len(n.children) > maxTreeNode {
		at := splitAt(i+1, len(n.children), last)
		r := &treeNode[V]{owner: t.owner, children: slices.Clone(n.children[at:])}
		clear(n.children[at:])
		n.children = n.children[:at]
		right = childOf(r.children[0].low, r)
	}
	return old, right
}

// withRoom returns s with room for one more element. Unlike append, it adds only about leafGrowth.
func withRoom[E any](s []E) []E {
	if len(s) < cap(s) {
		return s
	}
	return append(slices.Grow([]E(nil), min(2*len(s)+1, len(s)+leafGrowth, maxTreeNode+1)), s...)
}

// splitAt returns where to split a node of n elements, of which the one at index i is new. If that
// is the tree's highest key, ascending inserts will probably continue, so the lower node stays
// full.
func splitAt(i, n int, last bool) int {
	if last && i == n-1 {
		return n - 1
	}
	return n / 2
}

// Delete removes a key. It returns the old value, or the zero value.
func (t *Tree[V]) Delete(key string) (old V) {
	if t.root == nil {
		return old
	}
	t.root = t.own(t.root)
	old = t.remove(t.root, key).value
	for len(t.root.children) == 1 {
		t.root = t.root.children[0].node
	}
	return old
}

// remove is Delete within a node that the tree owns. It returns the item.
func (t *Tree[V]) remove(n *treeNode[V], key string) (old treeItem[V]) {
	if n.children == nil {
		if i, exists := n.find(key); exists {
			old = n.items[i]
			n.items, n.hint = withoutItem(n.items, i), int32(i)
			t.size--
		}
		return old
	}
	i := n.child(key)
	n.hint = int32(i)
	c := &n.children[i]
	c.node = t.own(c.node)
	before := t.size
	old = t.remove(c.node, key)
	c.keys -= before - t.size
	if old.revision == c.newest {
		c.newest = c.node.newestUpTo(c.newest)
	}
	t.merge(n, i+1)
	t.merge(n, i)
	return old
}

// withoutItem removes s[i]. For the first element it moves no other, because keys are often deleted in
// ascending order.
func withoutItem[E any](s []E, i int) []E {
	if i > 0 {
		return slices.Delete(s, i, i+1)
	}
	clear(s[:1])
	return s[1:]
}

// merge joins child i with its left sibling if either is empty, or if together they fill at most
// half a node. This keeps nearly empty nodes rare, without causing a split soon after a merge.
func (t *Tree[V]) merge(n *treeNode[V], i int) {
	if i == 0 || i >= len(n.children) {
		return
	}
	left, right := &n.children[i-1], &n.children[i]
	if a, b := left.node.size(), right.node.size(); a > 0 && b > 0 && a+b > maxTreeNode/2 {
		return
	}
	if left.node.size() == 0 {
		left.node = right.node
	} else {
		left.node = t.own(left.node)
		seam := len(left.node.children)
		left.node.items = append(left.node.items, right.node.items...)
		left.node.children = append(left.node.children, right.node.children...)
		t.merge(left.node, seam)
	}
	left.newest = max(left.newest, right.newest)
	left.keys += right.keys
	n.children = slices.Delete(n.children, i, i+1)
}

// Cursor iterates in key order over the items of a tree that are under a prefix, skipping those
// below a revision. The tree must not change during the iteration, so use a copy or hold a lock.
type Cursor[V any] struct {
	prefix      string
	minRevision uint64 // lowest revision of the items that the cursor returns
	path        []treePlace[V]
}

// treePlace is a cursor's next position within a node.
type treePlace[V any] struct {
	node *treeNode[V]
	next int
}

// From returns a cursor positioned at the first key under prefix that is not below start. It skips
// items with revisions below minRevision.
func (t *Tree[V]) From(prefix, start string, minRevision uint64) *Cursor[V] {
	c := &Cursor[V]{prefix: prefix, minRevision: minRevision}
	c.descend(t.root, max(start, prefix))
	return c
}

// descend extends the path from n to the first key that is not below start.
func (c *Cursor[V]) descend(n *treeNode[V], start string) {
	for n != nil {
		if n.children == nil {
			i, _ := n.find(start)
			c.path = append(c.path, treePlace[V]{n, i})
			break
		}
		i := n.child(start)
		c.path = append(c.path, treePlace[V]{n, i + 1})
		if n.children[i].newest < c.minRevision {
			break
		}
		n = n.children[i].node
	}
}

// skipTo moves to the first key that is not below start, which must be above the key that Next has
// just returned.
func (c *Cursor[V]) skipTo(start string) {
	depth := len(c.path) - 1
	at := c.path[depth]
	if items := at.node.items; at.next < len(items) && items[at.next].key >= start {
		return
	} else if items[len(items)-1].key < start {
		depth = 0
	}
	n := c.path[depth].node
	c.path = c.path[:depth]
	c.descend(n, start)
}

// Next returns the next value. It returns false at the end, or when the budget in steps is used up.
// Each step takes a few nanoseconds and decrements the budget.
func (c *Cursor[V]) Next(steps *int) (value V, ok bool) {
	for len(c.path) > 0 && *steps > 0 {
		at := &c.path[len(c.path)-1]
		*steps--
		switch {
		case at.next >= at.node.size():
			c.path = c.path[:len(c.path)-1]
		case at.node.children != nil:
			child := &at.node.children[at.next]
			at.next++
			if child.newest < c.minRevision {
				continue
			}
			if c.pastPrefix(child.low) {
				c.path = nil
				continue
			}
			c.path = append(c.path, treePlace[V]{child.node, 0})
		default:
			item := &at.node.items[at.next]
			at.next++
			if item.revision < c.minRevision {
				continue
			}
			if c.pastPrefix(item.key) {
				c.path = nil
				continue
			}
			return item.value, true
		}
	}
	return value, false
}

// Key returns the key of the value that Next last returned.
func (c *Cursor[V]) Key() string {
	at := c.path[len(c.path)-1]
	return at.node.items[at.next-1].key
}

// All iterates like a cursor with no step budget.
func (t *Tree[V]) All(prefix, start string, minRevision uint64) iter.Seq2[string, V] {
	return func(yield func(string, V) bool) {
		c, steps := t.From(prefix, start, minRevision), math.MaxInt
		for v, ok := c.Next(&steps); ok && yield(c.Key(), v); v, ok = c.Next(&steps) {
		}
	}
}

// pastPrefix reports whether key sorts after every key under the prefix.
func (c *Cursor[V]) pastPrefix(key string) bool {
	return key > c.prefix && !strings.HasPrefix(key, c.prefix)
}
