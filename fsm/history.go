package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
)

// Bounds and defaults of [HistoryLimits].
const (
	DefaultHistoryVersions = 10
	MaxHistoryVersions     = 100
	DefaultHistoryBytes    = 64 << 20
)

// ErrBadHistoryLimits rejects [HistoryLimits] that are out of range.
var ErrBadHistoryLimits = errors.New("fsm: bad history limits")

// HistoryLimits bound the history. They are set through the log, so all replicas keep the same versions.
// The zero value means that history is off.
type HistoryLimits struct {
	// Versions is the number of versions kept per key, including the current one: 2 to MaxHistoryVersions.
	Versions int
	// MaxBytes limits the total size of all replaced versions, counted as in [FSM.Size].
	MaxBytes int64
}

// Enabled reports whether history is on.
func (l HistoryLimits) Enabled() bool { return l != HistoryLimits{} }

// Check returns an error that wraps [ErrBadHistoryLimits] if a limit is out of range.
func (l HistoryLimits) Check() error {
	switch {
	case !l.Enabled():
	case l.Versions < 2 || l.Versions > MaxHistoryVersions:
		return fmt.Errorf("%w: %d versions per key; use 2 to %d", ErrBadHistoryLimits, l.Versions, MaxHistoryVersions)
	case l.MaxBytes <= 0:
		return fmt.Errorf("%w: a budget of %d bytes; use a positive size", ErrBadHistoryLimits, l.MaxBytes)
	}
	return nil
}

// newHistoryLimits checks decoded limits before they are narrowed to int.
func newHistoryLimits(versions, maxBytes uint64) (HistoryLimits, error) {
	l := HistoryLimits{int(min(versions, MaxHistoryVersions+1)), int64(maxBytes)}
	return l, l.Check()
}

// VersionKind is the kind of change that produced a [Version]. Its number is stored in snapshots.
type VersionKind uint8

const (
	// VersionPut set a value without a TTL.
	VersionPut VersionKind = iota
	// VersionDelete deleted the key.
	VersionDelete
	// VersionPurge deleted the key and all its earlier versions.
	VersionPurge
	// VersionTTL gave the key a TTL. Neither its values nor its expiry are recorded from then on.
	VersionTTL
)

func (k VersionKind) String() string {
	if k > VersionTTL {
		return fmt.Sprintf("VersionKind(%d)", k)
	}
	return [...]string{"put", "delete", "purge", "ttl"}[k]
}

// version is a replaced value, or a marker for a change that left no value to keep.
type version struct {
	entry *Entry // without a value in a marker
	kind  VersionKind
	added uint64 // revision at which it entered the history

	// The eviction queue. Copies of the history share versions, so only the history that allocated a
	// version may use these two fields. The others are immutable.
	older, newer *version
}

// trail is the history of one key, oldest first, without its current value.
type trail struct {
	versions  []*version
	truncated bool   // the per-key limit or a purge dropped earlier versions
	copies    uint64 // history.copies when versions was allocated; if that has changed, a copy shares the slice
}

func (t trail) endsWithTTL() bool {
	return len(t.versions) > 0 && t.versions[len(t.versions)-1].kind == VersionTTL
}

// history holds the past versions of keys that have no TTL. The caller must lock it.
type history struct {
	limits HistoryLimits
	trails tree[trail] // an item's revision is that of its last addition, but may lag while the key has a permanent value
	bytes  int64
	copies uint64 // number of calls of copy

	// floor is the revision from which the history is complete, except in truncated trails: where it was
	// enabled, or the last one whose versions were evicted for the byte budget.
	floor uint64

	oldest, newest *version // the eviction queue, ordered by version.added
}

// recordPut updates the history after e has replaced old, which may be nil.
func (h *history) recordPut(old, e *Entry) {
	switch {
	case !h.limits.Enabled():
	case e.Expires == 0 && old.permanent():
		h.extend(e.Key, 1, &version{entry: old, added: e.Revision})
	case e.Expires == 0 && old != nil && !h.trails.Get(e.Key).endsWithTTL():
		// Without a marker the key would seem not to have existed before.
		h.extend(e.Key, 1, &version{entry: &Entry{Key: e.Key, Revision: old.Revision, Time: old.Time, author: old.author}, kind: VersionTTL, added: e.Revision})
	case e.Expires == 0:
		h.extend(e.Key, 1)
	default:
		h.recordEnd(old, VersionTTL, moment{e.Revision, e.Time, e.author})
	}
}

// recordEnd updates the history after old, which may be nil, was deleted or given a TTL.
func (h *history) recordEnd(old *Entry, kind VersionKind, at moment) {
	if h.limits.Enabled() && old.permanent() {
		h.extend(old.Key, 0, &version{entry: old, added: at.revision}, marker(old.Key, kind, at))
	}
}

// purge drops all versions of key. It leaves a marker, which shows who removed them.
func (h *history) purge(key string, at moment) {
	if !h.limits.Enabled() {
		return
	}
	for _, v := range h.trails.Get(key).versions {
		h.unlink(v)
	}
	v := marker(key, VersionPurge, at)
	h.link(v)
	h.set(key, trail{versions: []*version{v}, truncated: true})
}

func marker(key string, kind VersionKind, at moment) *version {
	return &version{entry: &Entry{Key: key, Revision: at.revision, Time: at.time, author: at.author}, kind: kind, added: at.revision}
}

// permanent reports whether e exists and has no TTL.
func (e *Entry) permanent() bool { return e != nil && e.Expires == 0 }

// extend appends versions to the trail of key and applies the per-key limit. live is 1 if the key has a
// current value that counts toward the limit, and otherwise 0.
func (h *history) extend(key string, live int, added ...*version) {
	t := h.trails.Get(key)
	excess := max(0, len(t.versions)+len(added)+live-h.limits.Versions)
	if excess == 0 && len(added) == 0 {
		return
	}
	for _, v := range t.versions[:excess] { // the limit is at least 2, so added always fits
		h.unlink(v)
	}
	for _, v := range added {
		h.link(v)
	}
	if live == 1 && t.truncated && excess == len(added) && t.copies == h.copies {
		// A hot key's full trail rotates in place, which saves an allocation and a second search.
		kept := copy(t.versions, t.versions[excess:])
		copy(t.versions[kept:], added)
		return
	}
	h.set(key, trail{versions: slices.Concat(t.versions[excess:], added), truncated: t.truncated || excess > 0})
}

// set stores a trail whose slice no copy shares.
func (h *history) set(key string, t trail) {
	if len(t.versions) == 0 {
		h.trails.Delete(key)
		return
	}
	t.copies = h.copies
	h.trails.Set(key, t.versions[len(t.versions)-1].added, t)
}

// evict drops the oldest versions until the rest fits the budget. Everything added at one revision goes
// together, so the result does not depend on the order within a batch, which snapshots do not record.
func (h *history) evict() {
	for h.oldest != nil && (h.bytes > h.limits.MaxBytes || h.oldest.added <= h.floor) {
		h.floor = max(h.floor, h.oldest.added)
		key := h.oldest.entry.Key
		rest := h.trails.Get(key).versions
		for len(rest) > 0 && rest[0].added <= h.floor {
			h.unlink(rest[0])
			rest = rest[1:]
		}
		// A clone does not keep the evicted versions alive. The floor now covers what was truncated.
		h.set(key, trail{versions: slices.Clone(rest)})
	}
}

// setLimits changes the limits at a revision, and drops the versions that exceed them.
func (h *history) setLimits(l HistoryLimits, revision uint64, entries *tree[*Entry]) {
	before := h.limits
	switch h.limits = l; {
	case !l.Enabled():
		*h = history{}
	case !before.Enabled():
		h.floor = revision
	case l.Versions < before.Versions:
		trails := h.trails.Copy()
		for key := range trails.All("", "", 0) {
			live := 0
			if entries.Get(key).permanent() {
				live = 1
			}
			h.extend(key, live)
		}
	}
	h.evict()
}

func (h *history) link(v *version) {
	if v.older = h.newest; v.older != nil {
		v.older.newer = v
	} else {
		h.oldest = v
	}
	h.newest = v
	h.bytes += v.entry.size()
}

func (h *history) unlink(v *version) {
	if v.older != nil {
		v.older.newer = v.newer
	} else {
		h.oldest = v.newer
	}
	if v.newer != nil {
		v.newer.older = v.older
	} else {
		h.newest = v.older
	}
	v.older, v.newer = nil, nil
	h.bytes -= v.entry.size()
}

// historyCopy is the history at one revision. Any goroutine may read it without a lock.
type historyCopy struct {
	limits HistoryLimits
	trails tree[trail]
	floor  uint64
}

// copy needs the lock for writing; see [keytree.Tree].
func (h *history) copy() historyCopy {
	h.copies++
	return historyCopy{h.limits, h.trails.Copy(), h.floor}
}

// rebuild returns a history with the same versions and an eviction queue of its own.
func (c historyCopy) rebuild() history {
	h := history{limits: c.limits, floor: c.floor}
	var queue []*version
	for key, t := range c.trails.All("", "", 0) {
		own := make([]*version, len(t.versions))
		for i, v := range t.versions {
			own[i] = &version{entry: v.entry, kind: v.kind, added: v.added}
		}
		h.set(key, trail{versions: own, truncated: t.truncated})
		queue = append(queue, own...)
	}
	slices.SortFunc(queue, func(a, b *version) int { return cmp.Compare(a.added, b.added) })
	for _, v := range queue {
		h.link(v)
	}
	return h
}
