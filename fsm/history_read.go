package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kverr"
)

var (
	// ErrNoHistory means that the history cannot answer: it is off, the key has a TTL, or the version was
	// dropped. It matches the ErrGone of package nats.
	ErrNoHistory = kverr.New("fsm: not in the history", kverr.ErrGone)
	// ErrFutureRevision rejects a revision that the state has not reached.
	ErrFutureRevision = errors.New("fsm: no such revision")

	errHistoryOff = fmt.Errorf("%w: history is off in this cluster; enable it with: watchcast retention on", ErrNoHistory)
)

// Version is one change of a key.
type Version struct {
	Kind VersionKind
	// Value is set for a [VersionPut]. It is shared with the store, like [Entry.Value].
	Value    []byte
	Revision uint64
	// Time is when the leader appended the change to the log, in UTC.
	Time   time.Time
	Author Author
}

func (e *Entry) asVersion(kind VersionKind) Version {
	return Version{Kind: kind, Value: e.Value, Revision: e.Revision, Time: e.Time, Author: e.author.value()}
}

// HistoryLimits returns the limits of the history. Any goroutine may call it; it never blocks.
func (f *FSM) HistoryLimits() HistoryLimits {
	if l := f.historyLimits.Load(); l != nil {
		return *l
	}
	return HistoryLimits{}
}

// HistorySize returns the part of [FSM.Size] that the history takes. Any goroutine may call it.
func (f *FSM) HistorySize() int64 {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.read().history.bytes
}

// History returns the versions of key, newest first, including the current one. The error wraps
// [ErrNotFound] if there are none, and [ErrNoHistory] if history is off or the key has only had a TTL. Any
// goroutine may call it.
func (f *FSM) History(key string) ([]Version, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	s := f.read()
	if !s.history.limits.Enabled() {
		return nil, errHistoryOff
	}
	var versions []Version
	e := s.entries.Get(key)
	if e.permanent() {
		versions = append(versions, e.asVersion(VersionPut))
	}
	for _, v := range slices.Backward(s.history.trails.Get(key).versions) {
		versions = append(versions, v.entry.asVersion(v.kind))
	}
	switch {
	case versions != nil:
		return versions, nil
	case e != nil:
		return nil, errHasTTL(key)
	}
	return nil, &NotFoundError{Key: key}
}

func errHasTTL(key string) error {
	return fmt.Errorf("%w: key %q has a TTL, and such keys have no history", ErrNoHistory, key)
}

// GetAt returns the entry that key had at a revision: that of its last put at or before it. The error wraps
// [ErrNotFound] if the key did not exist then, [ErrNoHistory] if that is no longer known, or
// [ErrFutureRevision]. A key with a TTL leaves no trace, so after its end it counts as never having existed.
// Any goroutine may call GetAt.
func (f *FSM) GetAt(key string, revision uint64) (Entry, error) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	s := f.read()
	if err := s.checkHistoryAt(revision); err != nil {
		return Entry{}, err
	}
	e := s.entries.Get(key)
	if e.permanent() && e.Revision <= revision {
		return *e, nil
	}
	absent := kverr.New(fmt.Sprintf("%v: key %q did not exist at revision %d", ErrNotFound, key, revision), &NotFoundError{Key: key})
	t := s.history.trails.Get(key)
	for _, v := range slices.Backward(t.versions) {
		switch {
		case v.entry.Revision > revision:
		case v.kind == VersionPut:
			return *v.entry, nil
		case v.kind == VersionTTL:
			return Entry{}, fmt.Errorf("%w: key %q had a TTL at revision %d, and such values are not kept", ErrNoHistory, key, revision)
		default:
			return Entry{}, absent
		}
	}
	switch {
	case t.versions == nil && e != nil && !e.permanent():
		return Entry{}, errHasTTL(key)
	case t.truncated && t.versions[0].kind == VersionPurge:
		return Entry{}, fmt.Errorf("%w: key %q was purged at revision %d", ErrNoHistory, key, t.versions[0].added)
	case t.truncated:
		return Entry{}, fmt.Errorf("%w: key %q at revision %d is gone; its oldest version is at revision %d", ErrNoHistory, key, revision, t.versions[0].entry.Revision)
	case revision < s.history.floor:
		return Entry{}, fmt.Errorf("%w: key %q at revision %d is gone; the history is complete only from revision %d", ErrNoHistory, key, revision, s.history.floor)
	}
	return Entry{}, absent
}

func (s *store) checkHistoryAt(revision uint64) error {
	switch {
	case !s.history.limits.Enabled():
		return errHistoryOff
	case revision > s.revision:
		return fmt.Errorf("%w: %d is in the future; the store is at revision %d", ErrFutureRevision, revision, s.revision)
	}
	return nil
}

// HistorySince is like [FSM.Since], but answers from the history: it omits keys that have only had a TTL,
// and it reaches back beyond a restore. These are the keys to revert in order to return to a revision. The
// errors are those of [FSM.GetAt]; [ErrNoHistory] means that deleted keys could be missing from the result.
func (f *FSM) HistorySince(filter fanout.Filter, revision uint64) (Changes, error) {
	f.lock() // locks for writing to copy; see Snapshot
	defer f.mu.Unlock()
	s := f.store
	if err := s.checkHistoryAt(revision); err != nil {
		return Changes{}, err
	}
	floor := s.history.floor
	if oldest := min(floor, s.floor); revision < oldest {
		return Changes{}, fmt.Errorf("%w: the keys deleted since revision %d are no longer known; the oldest revision to return to is %d", ErrNoHistory, revision, oldest)
	}
	entries, trails, deleted := s.entries.copy(), s.history.copy().trails, s.tombstones.byKey.Copy()
	prefix, steps := filter.Prefix(), endless
	live, past, forgotten := entries.From(prefix, "", revision+1), trails.From(prefix, "", revision+1), deleted.From(prefix, "", revision+1)
	return Changes{s.revision, func() (KeyChange, bool) {
		for e, ok := live.Next(&steps); ok; e, ok = live.Next(&steps) {
			if e.permanent() && filter.Match(e.Key) {
				return KeyChange{fanout.Put, *e}, true
			}
		}
		for t, ok := past.Next(&steps); ok; t, ok = past.Next(&steps) {
			last := t.versions[len(t.versions)-1].entry
			switch e := entries.Get(last.Key); {
			case e.permanent() || !filter.Match(last.Key):
			case e != nil:
				return KeyChange{fanout.Put, *e}, true
			default:
				return KeyChange{fanout.Delete, *last}, true
			}
		}
		// Below the floor only tombstones remember deleted keys. Listing them lets GetAt report them as gone.
		for t, ok := forgotten.Next(&steps); ok && revision < floor; t, ok = forgotten.Next(&steps) {
			if filter.Match(t.key) && trails.Get(t.key).versions == nil {
				return t.change(), true
			}
		}
		return KeyChange{}, false
	}}, nil
}
