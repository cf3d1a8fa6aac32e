package fsm

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/kverr"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

// Small keys with a short TTL may exceed a prefix's quota by a margin. Otherwise the owner of a
// full prefix could neither start a service nor lock the job that cleans up. Other keys that fill
// this margin soon expire.
const (
	marginValue = 4 << 10 // the largest report
	marginTTL   = 5 * time.Minute
)

// prefixLimits is a fixed set of quotas for prefixes; see ADR 34. A prefix covers that key and all
// keys under it. Like the store's limit, the quotas are not part of the replicated state. A nil set
// is empty.
type prefixLimits struct {
	byPrefix map[string]*prefixLimit
	longest  int // length of the longest prefix, in bytes
}

// prefixLimit is the quota of one prefix.
type prefixLimit struct {
	prefix  string
	limit   int64
	stored  atomic.Int64 // size of its keys; changed only while the store is locked for writing
	account              // guarded by Quota.mu
}

// limitPrefixes makes q enforce the limits, and its FSM count the size of their prefixes.
func (q *Quota) limitPrefixes(limits map[string]int64) {
	if len(limits) == 0 {
		return
	}
	q.prefixes = &prefixLimits{byPrefix: make(map[string]*prefixLimit, len(limits))}
	for prefix, limit := range limits {
		q.prefixes.byPrefix[prefix] = &prefixLimit{prefix: prefix, limit: limit}
		q.prefixes.longest = max(q.prefixes.longest, len(prefix))
	}
	q.fsm.lock()
	defer q.fsm.mu.Unlock()
	attach := q.prefixes.measure(&q.fsm.store.entries)
	attach()
}

// Prefixes returns the prefixes that have a quota, in order. It omits writes in flight, and never
// blocks.
func (q *Quota) Prefixes() (all []sizes.Quota) {
	if q.prefixes == nil {
		return nil
	}
	for _, p := range q.prefixes.byPrefix {
		all = append(all, sizes.Quota{Prefix: fanout.SubjectForm(p.prefix), Bytes: p.stored.Load(), Limit: p.limit})
	}
	slices.SortFunc(all, func(a, b sizes.Quota) int { return cmp.Compare(a.Prefix, b.Prefix) })
	return all
}

// covering yields the limits that apply to key. A dot at its end belongs to its last token, so "a."
// is not under "a".
func (l *prefixLimits) covering(key string) iter.Seq[*prefixLimit] {
	return func(yield func(*prefixLimit) bool) {
		for end := 1; l != nil && end <= min(len(key), l.longest); end++ {
			if end == len(key) || key[end] == '.' && end < len(key)-1 {
				if p := l.byPrefix[key[:end]]; p != nil && !yield(p) {
					return
				}
			}
		}
	}
}

// grow counts a change in the size of a stored key.
func (l *prefixLimits) grow(key string, bytes int64) {
	for p := range l.covering(key) {
		p.stored.Add(bytes)
	}
}

// measure adds up the keys of s under each prefix, and changes nothing. attach makes those sums the
// current counts, and from then on s keeps them up to date. The caller must hold the FSM's lock for
// attach.
func (l *prefixLimits) measure(s *entries) (attach func()) {
	if l == nil {
		return func() {}
	}
	sums := make(map[*prefixLimit]int64, len(l.byPrefix))
	for prefix, p := range l.byPrefix {
		size := s.Get(prefix).charged()
		for _, e := range s.All(prefix+".", first(prefix+"."), 0) {
			size += e.charged()
		}
		sums[p] = size
	}
	return func() {
		s.limits = l
		for p, size := range sums {
			p.stored.Store(size)
		}
	}
}

// claim is the part of a write that is under one limit.
type claim struct {
	*prefixLimit
	keys       []sizedKey
	total      int64 // of their sizes
	usesMargin bool  // all of its puts qualify for the margin
	trades     bool  // see [keyInFlight]
}

// claims divides a command among the limits.
func (l *prefixLimits) claims(c *Command) (all []claim) {
	if l == nil {
		return nil
	}
	index := make(map[*prefixLimit]int)
	operations := c.operations()
	for i := range operations {
		o := &operations[i]
		size, changes := o.sizeAfter(c.Author.Message)
		if !changes {
			continue
		}
		usesMargin := o.Op == CommandDelete || o.TTL != 0 && o.TTL <= marginTTL && len(o.Value) <= marginValue
		for p := range l.covering(o.Key) {
			at, ok := index[p]
			if !ok {
				at = len(all)
				index[p] = at
				all = append(all, claim{prefixLimit: p, usesMargin: true})
			}
			part := &all[at]
			part.keys = append(part.keys, sizedKey{o.Key, size})
			part.total += size
			part.usesMargin = part.usesMargin && usesMargin
		}
	}
	return all
}

func (c claim) isNearLimit() bool { return c.stored.Load()+c.reserved+c.total > c.limit }

// admit returns an error if the prefix has no room for c in addition to the writes in flight.
func (c *claim) admit(s *store) error {
	if !c.isNearLimit() {
		return nil
	}
	limit := c.limit
	if c.usesMargin {
		limit = max(limit, limit+limit/sizes.PrefixMarginShare) // the sum can overflow
	}
	grown, freed := c.change(s, c.keys)
	if used, fits := c.fits(s, c.stored.Load(), grown-freed, limit); !fits {
		return fmt.Errorf("%w: %s uses %d of %d bytes, and the write needs %d more", kverr.ErrPrefixFull, fanout.SubjectForm(c.prefix), used, c.limit, grown-freed)
	}
	c.trades = grown > 0 && freed > 0
	return nil
}
