package fsm

import (
	"maps"
	"slices"
	"time"
)

// This file adapts a backup to what the clients of a cluster already hold: revisions and leases.
// See ADR 11.

const (
	// lostRevisions is how far a cluster is assumed to have advanced after a backup if the wall clock
	// is of no use.
	lostRevisions = 1 << 32
	// maxClockRevision is the year 2112 in microseconds. A clock beyond that is wrong, and would use
	// up the revisions below 2^53.
	maxClockRevision = 1 << 52
)

// Horizon returns a revision that the backup's cluster cannot have reached by now, and neither can
// an earlier recovery from that backup. The second claim relies on the wall clock, and on no
// cluster committing an entry per microsecond.
func (b *Backup) Horizon(now time.Time) uint64 {
	horizon := b.state.revision + lostRevisions
	// A recent restore, or one with a fast clock, may have put the backup's revision ahead of the
	// clock. The result must still increase with time.
	var sinceRestore int64
	if restored := b.state.gaps.last().time; !restored.IsZero() {
		sinceRestore = now.Sub(restored).Microseconds()
		// If the clock was set then, and has advanced since, it bounds what the cluster has written. A
		// further jump would put this cluster ahead of a later recovery from an older backup.
		if restored.UnixMicro() > lostRevisions && sinceRestore >= 0 && now.UnixMicro() <= maxClockRevision {
			horizon = b.state.revision
		}
	}
	for _, byClock := range []int64{now.UnixMicro(), int64(horizon) + sinceRestore} {
		if 0 < byClock && byClock <= maxClockRevision {
			horizon = max(horizon, uint64(byClock))
		}
	}
	return horizon
}

// Renumber gives everything in the backup a new revision above floor, in the same order, and
// returns the backup's new revision. [FSM.GetAt] rejects the revisions below floor afterward. Call
// [Backup.MoveTo] next, which voids the records that keep their old revisions.
//
// The new revisions are consecutive. An offset would keep the jumps of earlier recoveries, and a
// few restores would add those up to more than 2^53.
func (b *Backup) Renumber(floor uint64) uint64 {
	s := *b.state
	old := s.revisions()
	renumber := func(revision uint64) uint64 {
		if revision == 0 {
			return 0
		}
		rank, _ := slices.BinarySearch(old, revision)
		return floor + 1 + uint64(rank)
	}
	s.revision, s.floor = renumber(s.revision), renumber(s.floor)

	s.entries = ordered{}
	for e := range b.state.entries.all {
		e = e.renumbered(renumber)
		s.entries.Set(e.Key, e.Revision, e)
	}

	s.tombstones = b.state.tombstones.clone()
	for t := range b.state.tombstones.all() {
		moved := *t
		moved.revision = renumber(t.revision)
		*s.tombstones.slot(t.sequence) = &moved
	}

	s.history = b.state.history.renumbered(renumber)

	s.gaps = nil
	if old := b.state.gaps; len(old) == 0 || old[0].backup != 0 {
		s.gaps = gaps{{restored: floor}}
	}
	for _, g := range b.state.gaps {
		s.gaps = s.gaps.add(gap{renumber(g.backup), renumber(g.restored), g.time})
	}
	b.state = &s
	return s.revision
}

// revisions returns the distinct revisions that [Backup.Renumber] changes, in ascending order.
func (s *snapshot) revisions() []uint64 {
	all := []uint64{s.revision, s.floor, s.history.floors.common}
	for e := range s.entries.all {
		all = append(all, e.Revision)
		if o := e.origin(); o != nil {
			all = append(all, o.revision)
		}
	}
	for t := range s.tombstones.all() {
		all = append(all, t.revision)
	}
	for _, t := range s.history.trails.All("", "", 0) {
		for _, v := range t.versions {
			all = append(all, v.entry.Revision, v.added)
		}
	}
	for _, floor := range s.history.floors.own.All("", "", 0) {
		all = append(all, floor)
	}
	for _, g := range s.gaps {
		all = append(all, g.backup, g.restored)
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func (e *Entry) renumbered(renumber func(uint64) uint64) *Entry {
	moved := *e
	moved.Revision = renumber(e.Revision)
	if o := e.origin(); o != nil {
		moved.setOrigin(&moment{renumber(o.revision), o.time, o.labels})
	}
	return &moved
}

func (c historyCopy) renumbered(renumber func(uint64) uint64) historyCopy {
	moved := historyCopy{limits: c.limits, floors: historyFloors{common: renumber(c.floors.common)}}
	for prefix, floor := range c.floors.own.All("", "", 0) {
		moved.floors.own.Set(prefix, renumber(floor), renumber(floor))
	}
	for key, t := range c.trails.All("", "", 0) {
		versions := make([]*version, len(t.versions))
		for i, v := range t.versions {
			versions[i] = &version{entry: v.entry.renumbered(renumber), kind: v.kind, added: renumber(v.added)}
		}
		moved.trails.Set(key, versions[len(versions)-1].added, trail{versions: versions, truncated: t.truncated})
	}
	return moved
}

// KeepLeases adds the keys with a TTL from live, which is the state that the backup will replace.
// They keep their values, revisions and deadlines, because their owners are still running. The
// backup's own keys with a TTL are dropped, or with revive keep their remaining time.
//
// The backup takes over the cluster time: now, or that of live if it is later. Call KeepLeases after
// [Backup.MoveTo], with a revision above that of live. It returns how many of the backup's keys
// were dropped or replaced.
func (b *Backup) KeepLeases(live *Backup, now time.Duration, revive bool) (skipped int) {
	s := *b.state
	s.time = max(now, live.state.time)
	s.entries = ordered{b.state.entries.Copy()}
	for e := range b.state.entries.all {
		switch {
		case e.permanent():
		case revive:
			moved := *e
			moved.Expires = s.time + b.Remaining(*e)
			s.entries.Set(e.Key, e.Revision, &moved)
		default:
			s.entries.Delete(e.Key)
			skipped++
		}
	}

	replaced := make(map[string]*Entry) // the backup's entry, or nil, for each key with a history to end
	for e := range live.state.entries.all {
		if e.permanent() {
			continue
		}
		old, past := s.entries.Set(e.Key, e.Revision, e), s.history.trails.Get(e.Key)
		if old != nil {
			skipped++
		}
		if old.permanent() || past.versions != nil && !past.endsWithTTL() {
			replaced[e.Key] = old
		}
	}

	s.tombstones = b.state.tombstones.clone()
	for t := range b.state.tombstones.all() {
		if s.entries.Get(t.key) != nil {
			*s.tombstones.slot(t.sequence) = nil
		}
	}

	if len(replaced) > 0 && s.history.limits.Enabled() {
		// The restore is what gives these keys a TTL in the backup's history. Their own revisions may
		// be older than their versions there.
		h, at := s.history.rebuild(s.format), moment{revision: s.revision, time: s.gaps.last().time}
		for _, key := range slices.Sorted(maps.Keys(replaced)) {
			if old := replaced[key]; old.permanent() {
				h.recordEnd(old, VersionTTL, at)
			} else {
				h.extend(key, 0, marker(key, VersionTTL, at))
			}
		}
		h.evict()
		s.history = h.copy()
	}
	b.state = &s
	return skipped
}
