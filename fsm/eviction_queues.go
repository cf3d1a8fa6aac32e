package fsm

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"
)

// queue lists the versions under one prefix, ordered by version.added.
type queue struct {
	prefix         string
	oldest, newest *version
	bytes          int64
	index          int // in its heap
}

// queues holds the eviction queues that are not empty. The small ones form the pool.
type queues struct {
	byPrefix  map[string]*queue
	small     int64 // the size up to which a queue is small
	large     queueHeap[largestFirst]
	pool      queueHeap[oldestFirst]
	poolBytes int64
}

// push appends v to the queue of prefix.
func (s *queues) push(prefix string, v *version, size int64) {
	q := s.byPrefix[prefix]
	if q != nil {
		s.insertAfter(q, q.newest, v, size)
		return
	}
	if s.byPrefix == nil {
		s.byPrefix = make(map[string]*queue)
	}
	// A substring would keep its key in memory.
	q = &queue{prefix: strings.Clone(prefix), oldest: v, newest: v, bytes: size}
	s.byPrefix[q.prefix] = q
	s.enter(q)
}

// insertAfter adds v to q, which holds older.
func (s *queues) insertAfter(q *queue, older, v *version, size int64) {
	v.older, v.newer, older.newer = older, older.newer, v
	if v.newer != nil {
		v.newer.older = v
	} else {
		q.newest = v
	}
	s.resize(q, q.bytes+size)
}

// remove takes v out of the queue of prefix.
func (s *queues) remove(prefix string, v *version, size int64) {
	q := s.byPrefix[prefix]
	if q.oldest == q.newest {
		s.leave(q)
		delete(s.byPrefix, prefix)
		q.oldest, q.newest = nil, nil
		return
	}
	if v.older != nil {
		v.older.newer = v.newer
	} else {
		q.oldest = v.newer
	}
	if v.newer != nil {
		v.newer.older = v.older
	} else {
		q.newest = v.older
	}
	v.older, v.newer = nil, nil
	s.resize(q, q.bytes-size)
}

// resize sets the size of q, whose versions have changed, and moves it to its new place.
func (s *queues) resize(q *queue, bytes int64) {
	switch wasSmall, isSmall := q.bytes <= s.small, bytes <= s.small; {
	case wasSmall != isSmall:
		s.leave(q)
		q.bytes = bytes
		s.enter(q)
	case isSmall:
		s.poolBytes += bytes - q.bytes
		q.bytes = bytes
		heap.Fix(&s.pool, q.index)
	default:
		q.bytes = bytes
		heap.Fix(&s.large, q.index)
	}
}

// enter adds q to the heap for its size.
func (s *queues) enter(q *queue) {
	if q.bytes > s.small {
		heap.Push(&s.large, q)
		return
	}
	heap.Push(&s.pool, q)
	s.poolBytes += q.bytes
}

// leave is the reverse of enter.
func (s *queues) leave(q *queue) {
	if q.bytes > s.small {
		heap.Remove(&s.large, q.index)
		return
	}
	heap.Remove(&s.pool, q.index)
	s.poolBytes -= q.bytes
}

// setSmall sets the size up to which a queue is in the pool.
func (s *queues) setSmall(bytes int64) {
	if bytes == s.small {
		return
	}
	all := slices.Concat([]*queue(s.large), []*queue(s.pool))
	*s = queues{byPrefix: s.byPrefix, small: bytes}
	for _, q := range all {
		s.enter(q)
	}
}

// oldestSmall returns the queue with the oldest version in the pool, which must not be empty.
func (s *queues) oldestSmall() *queue { return s.pool[0] }

// largest returns the largest queue outside the pool that has a version that was added up to a
// revision, or nil.
func (s *queues) largest(through uint64) *queue { return s.large.first(through, 0) }

// queueOrder is a total order of queues. Ties are broken by name, so that all replicas choose the
// same queue.
type queueOrder interface{ less(a, b *queue) bool }

type largestFirst struct{}

func (largestFirst) less(a, b *queue) bool {
	return cmp.Or(cmp.Compare(b.bytes, a.bytes), cmp.Compare(a.prefix, b.prefix)) < 0
}

type oldestFirst struct{}

func (oldestFirst) less(a, b *queue) bool {
	return cmp.Or(cmp.Compare(a.oldest.added, b.oldest.added), cmp.Compare(a.prefix, b.prefix)) < 0
}

// queueHeap is a [heap.Interface].
type queueHeap[Order queueOrder] []*queue

// first returns the first queue in the subtree at index root that has a version that was added up
// to a revision, or nil. It descends only below queues that have none.
func (h queueHeap[Order]) first(through uint64, root int) *queue {
	if root >= len(h) {
		return nil
	}
	if h[root].oldest.added <= through {
		return h[root]
	}
	var order Order
	left, right := h.first(through, 2*root+1), h.first(through, 2*root+2)
	if left == nil || right != nil && order.less(right, left) {
		return right
	}
	return left
}

func (h queueHeap[Order]) Len() int { return len(h) }

func (h queueHeap[Order]) Less(i, j int) bool {
	var order Order
	return order.less(h[i], h[j])
}

func (h queueHeap[Order]) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *queueHeap[Order]) Push(x any) {
	q := x.(*queue)
	q.index = len(*h)
	*h = append(*h, q)
}

func (h *queueHeap[Order]) Pop() any {
	last := len(*h) - 1
	q := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return q
}
