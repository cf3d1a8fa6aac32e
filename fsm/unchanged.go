package fsm

import (
	"errors"
	"fmt"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/fanout"
)

// retired holds the keys that are no longer permanent, each with the revision at which it was
// deleted or got a TTL. [CommandUnchanged] needs that, because a tombstone does not show whether its
// key was permanent, a later put with a TTL replaces the revision, and a renewal sets none.
//
// A key stays until it is permanent again, or its tombstone is dropped. The store's floor then
// covers it.
type retired struct {
	keys tree[uint64]
	// since is the revision at which an upgrade to [WindowFormat] began this record; 0 if the
	// cluster started in that format.
	since uint64
}

func (r *retired) copy() retired { return retired{r.keys.Copy(), r.since} }

// trackPermanence records that a key's entry has changed from old to e. Either may be nil.
func (s *store) trackPermanence(old, e *Entry, revision uint64) {
	switch {
	case s.format < WindowFormat || old.permanent() == e.permanent():
	case e.permanent():
		s.retired.keys.Delete(e.Key)
	default:
		s.retired.keys.Set(old.Key, revision, revision)
	}
}

// checkUnchanged returns an error unless the state proves that no permanent key under prefix has
// been created, changed or deleted after the revision since. It must not use tombstoneFloors,
// which differ between replicas.
func (s *store) checkUnchanged(prefix string, since uint64) error {
	conflict := &prefixConflict{prefix, since}
	if since < max(s.floor, s.retired.since) || since >= s.revision {
		return conflict
	}
	// A key that equals the prefix is not under it, because a trailing dot belongs to its token.
	for key, e := range s.entries.All(prefix, "", since+1) {
		if e.permanent() && key != prefix {
			return conflict
		}
	}
	for key := range s.retired.keys.All(prefix, "", since+1) {
		if key != prefix {
			return conflict
		}
	}
	return nil
}

func checkPrefix(prefix string) error {
	if prefix == "" {
		return nil
	}
	if err := fanout.CheckKey(prefix); err != nil {
		return err
	}
	if !strings.HasSuffix(prefix, ".") {
		return fmt.Errorf("%w: the prefix %q of a condition must end with a dot, or be empty for all keys", ErrBadBatch, prefix)
	}
	return nil
}

// prefixConflict is the [ErrConflict] of a [CommandUnchanged].
type prefixConflict struct {
	prefix string
	since  uint64
}

func (e *prefixConflict) Error() string {
	where := ""
	if e.prefix != "" {
		where = fmt.Sprintf(" under %q", e.prefix)
	}
	return fmt.Sprintf("%v: keys%s have changed since revision %d, or the changes since then are not known; read them again", ErrConflict, where, e.since)
}

func (e *prefixConflict) Unwrap() error { return ErrConflict }

// Fields of a retired key in a snapshot; see snapshot.go.
const (
	retiredKey      protowire.Number = 1
	retiredRevision protowire.Number = 2
)

// write omits the keys that floor covers, which after a restore are all of them.
func (r *retired) write(w *snapshotWriter, floor uint64) {
	for key, revision := range r.keys.All("", "", floor+1) {
		w.record(recordRetired, func(dst []byte) []byte {
			return appendUint(appendBytes(dst, retiredKey, key), retiredRevision, revision)
		})
	}
}

func (r *snapshotReader) retired(f *fields) error {
	var (
		key      string
		revision uint64
	)
	for f.next() {
		switch f.num {
		case retiredKey:
			key = string(f.bytes())
		case retiredRevision:
			revision = f.uint()
		default:
			f.unknown()
		}
	}
	if err := f.finish(setOf(retiredKey, retiredRevision), 0); err != nil {
		return err
	}
	if err := r.checkChange(key, revision); err != nil {
		return err
	}
	switch s := r.store; {
	case s.format < WindowFormat:
		return errors.New("its format records no retired keys")
	case key <= r.lastRetired:
		return fmt.Errorf("key %q follows %q", key, r.lastRetired)
	case revision <= s.floor || s.entries.Get(key).permanent():
		return fmt.Errorf("key %q cannot have stopped being permanent at revision %d", key, revision)
	}
	r.lastRetired = key
	r.store.retired.keys.Set(key, revision, revision)
	return nil
}
