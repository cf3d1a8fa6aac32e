package fsm

import (
	"errors"
	"fmt"
	"time"
)

// entryRecord holds the fields that the records of entries and versions share.
type entryRecord struct {
	key, value []byte // part of the reader's buffer
	revision   uint64
	time       time.Time
	expires    time.Duration
	author     Author
}

func (e *entryRecord) readField(f *fields) {
	switch f.num {
	case entryKey:
		e.key = f.bytes()
	case entryValue:
		e.value = f.bytes()
	case entryRevision:
		e.revision = f.uint()
	case entryTime:
		e.time = time.Unix(0, int64(f.fixed())).UTC()
	case entryExpires:
		e.expires = time.Duration(f.notZero())
	case entryAuthor:
		e.author.Name = string(f.bytes())
	case entryVerified:
		e.author.Verified = f.flag()
	default:
		f.unknown()
	}
}

// entryOf checks a record that was read from f and copies it to an entry.
func (r *snapshotReader) entryOf(record *entryRecord, f *fields) (*Entry, error) {
	e := &Entry{Key: string(record.key), Revision: record.revision, Time: record.time, Expires: record.expires}
	if err := r.checkChange(e.Key, e.Revision); err != nil {
		return nil, err
	}
	if err := record.author.checkEncoding(f.seen, entryAuthor); err != nil {
		return nil, err
	}
	if record.author.Name != "" && r.store.format < HistoryFormat {
		return nil, errors.New("its format has no authors")
	}
	e.author = record.author.intern()
	if !r.keysOnly {
		e.Value = make([]byte, len(record.value))
		copy(e.Value, record.value)
	}
	return e, nil
}

func (r *snapshotReader) entry(f *fields) error {
	var record entryRecord
	for f.next() {
		record.readField(f)
	}
	if err := f.finish(setOf(entryKey, entryValue, entryRevision), setOf(entryTime, entryExpires, entryAuthor, entryVerified)); err != nil {
		return err
	}
	e, err := r.entryOf(&record, f)
	if err != nil {
		return err
	}
	switch limit := r.store.cluster.MaxValueBytes; {
	case len(record.value) > limit:
		return fmt.Errorf("a value is %d bytes; the limit is %d", len(record.value), limit)
	case e.Key <= r.lastKey:
		return fmt.Errorf("key %q follows %q", e.Key, r.lastKey)
	case e.Expires < 0 || e.Expires > r.store.time+MaxTTL:
		return fmt.Errorf("key %q expires at %d ns; the time of the snapshot is %d ns", e.Key, uint64(e.Expires), r.store.time)
	}
	r.lastKey = e.Key
	r.store.entries.set(e)
	r.store.deadlines.move(e.Key, 0, e.Expires)
	return nil
}
