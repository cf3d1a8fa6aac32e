package fsm

import (
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
)

// Encoding of a version in a snapshot; see snapshot.go. It begins with the fields of an entry.

const (
	versionKind      protowire.Number = 8
	versionAdded     protowire.Number = 9
	versionTruncated protowire.Number = 10
)

// write writes all versions and returns their number.
func (c historyCopy) write(w *snapshotWriter) (count uint64) {
	for _, t := range c.trails.All("", "", 0) {
		for i, v := range t.versions {
			w.record(recordVersion, func(dst []byte) []byte {
				dst = appendUnless0(v.entry.appendRecord(dst), versionKind, uint64(v.kind))
				dst = appendUint(dst, versionAdded, v.added)
				return appendFlag(dst, versionTruncated, i == 0 && t.truncated)
			})
			count++
		}
		if w.err != nil {
			break
		}
	}
	return count
}

func (r *snapshotReader) version(f *fields) error {
	var (
		record      entryRecord
		kind, added uint64
		truncated   bool
	)
	for f.next() {
		switch f.num {
		case versionKind:
			kind = f.notZero()
		case versionAdded:
			added = f.uint()
		case versionTruncated:
			truncated = f.flag()
		default:
			record.readField(f)
		}
	}
	if err := f.finish(setOf(entryKey, entryValue, entryRevision, versionAdded), setOf(entryTime, entryAuthor, entryVerified, versionKind, versionTruncated)); err != nil {
		return err
	}
	e, err := r.entryOf(&record, f)
	if err != nil {
		return err
	}
	t, current := r.history.trails.Get(e.Key), r.store.entries.Get(e.Key)
	switch {
	case !r.history.limits.Enabled():
		return errors.New("it has a version, but history is off")
	case kind > uint64(VersionTTL) || kind != 0 && len(record.value) > 0:
		return fmt.Errorf("a version of key %q has kind %d and %d bytes", e.Key, kind, len(record.value))
	case added < e.Revision || added <= r.history.floor || added > r.store.revision || current != nil && added > current.Revision && current.permanent():
		return fmt.Errorf("key %q at revision %d cannot have been replaced at revision %d", e.Key, e.Revision, added)
	case e.Key < r.lastVersioned:
		return fmt.Errorf("the versions of key %q follow those of %q", e.Key, r.lastVersioned)
	case len(t.versions) >= r.history.limits.Versions:
		return fmt.Errorf("key %q has more than %d versions", e.Key, r.history.limits.Versions)
	}
	if n := len(t.versions); n > 0 {
		last := t.versions[n-1]
		if truncated || e.Revision <= last.entry.Revision || e.Revision < last.added {
			return fmt.Errorf("key %q at revision %d follows its version at revision %d", e.Key, e.Revision, last.entry.Revision)
		}
		e.Key = last.entry.Key // share the string
	}
	t.versions = append(t.versions, &version{entry: e, kind: VersionKind(kind), added: added})
	t.truncated = t.truncated || truncated
	r.history.trails.Set(e.Key, added, t)
	r.lastVersioned = e.Key
	r.versionCount++
	return nil
}
