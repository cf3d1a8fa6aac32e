package fsm

import (
	"math"
	"slices"

	"github.com/watchcast/watchcast/internal/kv/keytree"
)

// prefixOf returns the unit among which the history's budget is shared: the key's first token with
// its dot. All keys with a single token share the prefix "", or a writer of many such keys would
// displace everyone else.
func prefixOf(key string) string { return key[:keytree.TokenEnd(key)+1] }

// queueOf returns the name of key's eviction queue. Before prefixHistoryFormat there is only one.
func (h *history) queueOf(key string) string {
	if h.format < prefixHistoryFormat {
		return ""
	}
	return prefixOf(key)
}

// Shares of the history's budget, as divisors; see ADR 36. All replicas must agree on them.
const (
	recentShare = 4 // the newest changes are never evicted while they fit in this share
	poolShare   = 2 // small prefixes together keep this share, or quiet ones would lose to busy ones

	// A prefix is small up to this share, and up to this size. Eviction evens out busy prefixes, so
	// without the size, a few hundred of them would count as small whatever the budget.
	smallPrefixShare = 256
	smallPrefixBytes = 64 << 10
)

// evict drops the oldest versions of one queue after another until the history fits its budget. All
// versions that a queue gained at one revision go together, so the result does not depend on the
// order within a batch, which snapshots do not record.
func (h *history) evict() {
	for h.bytes > h.limits.MaxBytes {
		q := h.nextToEvict()
		revision := q.oldest.added
		for q.oldest != nil && q.oldest.added == revision {
			key := q.oldest.entry.Key
			rest := h.trails.Get(key).versions
			for len(rest) > 0 && rest[0].added <= revision {
				h.unlink(rest[0])
				rest = rest[1:]
			}
			// A clone does not keep the evicted versions alive. The floor now covers what was
			// truncated.
			h.set(key, trail{versions: slices.Clone(rest)})
		}
		if h.format < prefixHistoryFormat {
			h.floors.common = max(h.floors.common, revision)
		} else {
			h.floors.raise(q.prefix, revision)
		}
	}
}

// nextToEvict returns the queue that loses its oldest versions next. The history must exceed its
// budget, so that some version is not recent.
func (h *history) nextToEvict() *queue {
	if h.format < WindowFormat {
		return h.queues.largest(math.MaxUint64)
	}
	budget := h.limits.MaxBytes
	h.queues.setSmall(min(budget/smallPrefixShare, smallPrefixBytes))
	q, pool := h.queues.largest(h.recent.before(budget/recentShare)), h.queues.poolBytes
	if q != nil && pool <= max(q.bytes, budget/poolShare) {
		return q
	}
	// Either the pool is larger than all recent versions, or it holds all the others. In both
	// cases, its oldest version is not recent.
	return h.queues.oldestSmall()
}

// sizeOf returns what v counts toward the budget. All replicas must agree on it.
func (h *history) sizeOf(v *version) int64 {
	if h.format < ResumeFormat {
		return v.entry.size()
	}
	return v.entry.charged()
}

// link makes v subject to eviction. No version may have been added later.
func (h *history) link(v *version) {
	size := h.sizeOf(v)
	h.queues.push(h.queueOf(v.entry.Key), v, size)
	h.recent.add(v.added, size)
	h.bytes += size
}

// linkAfter makes v subject to eviction right after older, a version of the same key and revision.
func (h *history) linkAfter(older, v *version) {
	size := h.sizeOf(v)
	h.queues.insertAfter(h.queues.byPrefix[h.queueOf(v.entry.Key)], older, v, size)
	h.recent.grow(h.recent.indexOf(v.added), size)
	h.bytes += size
}

// unlink is the reverse of link, for any version.
func (h *history) unlink(v *version) {
	size := h.sizeOf(v)
	h.queues.remove(h.queueOf(v.entry.Key), v, size)
	h.recent.remove(v.added, size)
	h.bytes -= size
}
