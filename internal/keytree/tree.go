// Package keytree has an ordered map from keys to values with revisions, for the state machine, and for packages raftwatch
// and fanout.
package keytree

import "slices"

// Tree is an ordered map from keys to values that have revisions. Each child of a node has the highest
// revision below it next to it. So a search for what has changed since a revision skips everything that
// has not, however much else there is; see [Cursor]. The number of keys below it is there, too, so that keys
// are counted without a look at each; see [Tree.Rank].
//
// It is a B+ tree: values are only in the leaves. A copy costs the same for any number of keys. The
// copy and the original share their nodes, and each of them copies a shared node before it changes it.
//
// The zero Tree is empty. One goroutine at a time may change or copy a tree. Any number may read it meanwhile, if nobody
// changes it; so a copy that nobody changes needs no lock.
type Tree[V any] struct {
	root  *treeNode[V] // nil for an empty tree
	owner *treeOwner   // owner of the nodes that the tree may change
	size  int
}

// treeOwner identifies a tree since its last copy. It has a size, because pointers to values without
// one may be equal.
type treeOwner struct{ _ byte }

// treeNode is a leaf, which has items, or an inner node, which has children. Only the root may have
// fewer than two children.
type treeNode[V any] struct {
	owner    *treeOwner
	items    []treeItem[V]
	children []treeChild[V]
}

type treeItem[V any] struct {
	key      string
	revision uint64
	value    V
}

// treeChild is a node with what a search needs to know before it looks into the node. The keys in the
// node are not below low, and below that of the next child. The lowest child of the tree has low "".
type treeChild[V any] struct {
	low    string
	newest uint64 // highest revision in the node
	keys   int    // number of keys in the node
	node   *treeNode[V]
}

// childOf returns the child for a node with these keys.
func childOf[V any](low string, n *treeNode[V]) treeChild[V] {
	return treeChild[V]{low, n.newest(), n.keys(), n}
}

// maxTreeNode is the maximum number of items or children of a node. With fewer, the tree is deeper; with
// more, it takes longer to copy a node.
const maxTreeNode = 64

// find returns the place of key among the items, and whether it is there.
func (n *treeNode[V]) find(key string) (int, bool) {
	low, high := 0, len(n.items)
	for low < high {
		if mid := (low + high) / 2; n.items[mid].key < key {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low, low < len(n.items) && n.items[low].key == key
}

// child returns the place of the child that has key, if any has.
func (n *treeNode[V]) child(key string) int {
	low, high := 1, len(n.children)
	for low < high {
		if mid := (low + high) / 2; n.children[mid].low <= key {
			low = mid + 1
		} else {
			high = mid
		}
	}
	return low - 1
}

func (n *treeNode[V]) size() int { return len(n.items) + len(n.children) }

// newest returns the highest revision in the node.
func (n *treeNode[V]) newest() (revision uint64) {
	for i := range n.items {
		revision = max(revision, n.items[i].revision)
	}
	for i := range n.children {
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

// Copy returns a copy of the tree. It changes the tree, so the caller must lock it like for a change.
func (t *Tree[V]) Copy() Tree[V] {
	t.owner = new(treeOwner)
	return Tree[V]{root: t.root, owner: new(treeOwner), size: t.size}
}

// own returns n, or a copy of it, which the tree may change.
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

// insert is Set below a node that the tree owns. Last tells that no key in the tree is above those of the
// node. If the node becomes too large, insert moves its upper half to a new one, which it returns.
func (t *Tree[V]) insert(n *treeNode[V], item treeItem[V], last bool) (old V, right treeChild[V]) {
	if n.children == nil {
		i, exists := n.find(item.key)
		if exists {
			old = n.items[i].value
			item.key = n.items[i].key // keep the equal string that other places have already
			n.items[i] = item
			return old, right
		}
		t.size++
		n.items = slices.Insert(withRoom(n.items), i, item)
		if len(n.items) > maxTreeNode {
			at := splitAt(i, len(n.items), last)
			r := &treeNode[V]{owner: t.owner, items: append(make([]treeItem[V], 0, maxTreeNode+1), n.items[at:]...)}
			clear(n.items[at:])
			n.items = n.items[:at]
			right = childOf(r.items[0].key, r)
		}
		return old, right
	}
	i := n.child(item.key)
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
	if len(n.children) > maxTreeNode {
		at := splitAt(i+1, len(n.children), last)
		r := &treeNode[V]{owner: t.owner, children: slices.Clone(n.children[at:])}
		clear(n.children[at:])
		n.children = n.children[:at]
		right = childOf(r.children[0].low, r)
	}
	return old, right
}

// withRoom returns s with room for one more element. Unlike append, it does not allocate more than a node can use.
func withRoom[E any](s []E) []E {
	if len(s) < cap(s) {
		return s
	}
	return append(make([]E, 0, min(2*len(s)+1, maxTreeNode+1)), s...)
}

// splitAt returns where a node with n elements is divided, of which the one at place i is new. If the new
// one is the highest of the tree, more such ones will probably follow, and the lower node stays full.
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
	old = t.remove(t.root, key)
	for len(t.root.children) == 1 {
		t.root = t.root.children[0].node
	}
	return old
}

// remove is Delete below a node that the tree owns.
func (t *Tree[V]) remove(n *treeNode[V], key string) (old V) {
	if n.children == nil {
		if i, exists := n.find(key); exists {
			old = n.items[i].value
			n.items = slices.Delete(n.items, i, i+1)
			t.size--
		}
		return old
	}
	i := n.child(key)
	c := &n.children[i]
	c.node = t.own(c.node)
	old = t.remove(c.node, key)
	*c = childOf(c.low, c.node)
	t.merge(n, i+1)
	t.merge(n, i)
	return old
}

// merge joins the child at place i with the one before it if one of them is empty, or if both together fill
// a node by half at most. So the tree has few nodes that are almost empty, and a node is seldom divided soon
// after it was joined.
func (t *Tree[V]) merge(n *treeNode[V], i int) {
	if i == 0 || i >= len(n.children) {
		return
	}
	left, right := &n.children[i-1], &n.children[i]
	if a, b := left.node.size(), right.node.size(); a > 0 && b > 0 && a+b > maxTreeNode/2 {
		return
	}
	left.node = t.own(left.node)
	seam := len(left.node.children)
	left.node.items = append(left.node.items, right.node.items...)
	left.node.children = append(left.node.children, right.node.children...)
	t.merge(left.node, seam)
	left.newest = max(left.newest, right.newest)
	left.keys += right.keys
	n.children = slices.Delete(n.children, i, i+1)
}
