package fsm

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/authorname"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/writewindow"
)

// readSnapshot reads and validates a whole snapshot. The error wraps [ErrCorruptSnapshot] or the
// reader's error. Memory grows with the data actually read, not with the lengths that the data
// claims.
func readSnapshot(in io.Reader, keep limits) (*store, error) {
	return newSnapshotReader(in, keep).readAll()
}

// snapshotReader fills a new store from a snapshot.
type snapshotReader struct {
	in        *bufio.Reader
	bytesRead int64  // number of bytes read
	sum       uint32 // checksum of these bytes
	offset    int64  // position of the current record
	failed    error  // read error other than EOF
	body      []byte // content of the current record

	keysOnly bool // check values but do not keep them

	store     *store
	kind      protowire.Number // kind of the last record
	lastKey   string           // key of the last entry
	lastTomb  tombstone        // the last tombstone
	tombCount uint64
	lastReq   *request // the last request

	lastRetired string // key of the last retired record

	history       historyCopy
	lastVersioned string // key of the last version
	versionCount  uint64

	messages []string // see [snapshotWriter.appendMessage]
}

func newSnapshotReader(in io.Reader, keep limits) *snapshotReader {
	return &snapshotReader{in: bufio.NewReaderSize(in, snapshotBuffer), store: newStore(keep)}
}

// readAll reads and checks the whole snapshot.
func (r *snapshotReader) readAll() (*store, error) {
	err := r.read()
	newer, isNewer := errors.AsType[*NewerError](err)
	switch {
	case err == nil:
		r.store.history = r.history.rebuild(r.store.format)
		return r.store, nil
	case isNewer:
		return nil, newer
	case r.failed != nil:
		return nil, fmt.Errorf("fsm: read snapshot at byte %d: %w", r.offset, r.failed)
	default:
		return nil, fmt.Errorf("%w: at byte %d: %v", ErrCorruptSnapshot, r.offset, err)
	}
}

// recordOverhead is the maximum size of a record without its keys, values and ids.
const recordOverhead = 64

// maxLabelBytes is the maximum size of an author, a message and a form.
const maxLabelBytes = recordOverhead + authorname.MaxBytes + authorname.MaxMessageBytes

func (r *snapshotReader) read() error {
	if err := r.magic(); err != nil {
		return err
	}
	for r.kind != recordTrailer {
		if err := r.record(); err != nil {
			return err
		}
		var err error
		switch f := readFields(r.body); r.kind {
		case recordHeader:
			err = r.header(f)
		case recordEntry:
			err = r.entry(f)
		case recordTombstone:
			err = r.tombstone(f)
		case recordRetired:
			err = r.retired(f)
		case recordRequest:
			err = r.request(f)
		case recordGap:
			err = r.gap(f)
		case recordFloor:
			err = r.floor(f, &r.history.floors, prefixHistoryFormat)
		case recordOmitted:
			err = r.floor(f, &r.history.omitted, ResumeFormat)
		case recordVersion:
			err = r.version(f)
		case recordTrailer:
			err = r.trailer(f)
		}
		if err != nil {
			return fmt.Errorf("record of kind %d: %w", r.kind, err)
		}
	}
	return r.checksum()
}

func (r *snapshotReader) magic() error {
	b, err := r.readBytes(len(snapshotMagic) + 1)
	switch {
	case r.failed != nil:
		return err
	case err != nil:
		return errors.New("it is truncated, or is not a snapshot of a watchcast store")
	}
	if err := checkMagic(b); err != nil {
		return err
	}
	r.store.format = int(b[len(snapshotMagic)])
	return nil
}

// record reads the next record into kind and body.
func (r *snapshotReader) record() error {
	r.offset = r.bytesRead
	head, err := r.in.Peek(2 * binary.MaxVarintLen64)
	if err != nil && err != io.EOF {
		r.failed = err
		return err
	}
	kind, typ, n := protowire.ConsumeTag(head)
	if n < 0 {
		return r.headError(n, err)
	}
	size, m := protowire.ConsumeVarint(head[n:])
	if m < 0 {
		return r.headError(m, err)
	}
	position, previous := slices.Index(recordOrder, kind), slices.Index(recordOrder, r.kind)
	switch {
	case typ != protowire.BytesType || n != protowire.SizeTag(kind) || m != protowire.SizeVarint(size):
		return errors.New("no record starts here")
	case r.kind == 0 && kind != recordHeader, r.kind > 0 && position < max(previous, 1):
		return fmt.Errorf("a record of kind %d cannot follow one of kind %d", kind, r.kind)
	}
	if limit := r.limit(kind); size > limit {
		return fmt.Errorf("a record of kind %d claims %d bytes; the limit is %d", kind, size, limit)
	}
	if _, err := r.readBytes(n + m); err != nil {
		return err
	}
	r.kind = kind
	_, err = r.readBytes(int(size))
	return err
}

// headError returns the error for a truncated or malformed record header. n is protowire's error
// code, and end is io.EOF if the snapshot ends there.
func (r *snapshotReader) headError(n int, end error) error {
	err := protowire.ParseError(n)
	if err == io.ErrUnexpectedEOF && end == io.EOF {
		return errTruncated
	}
	return err
}

// limit returns the maximum size of a record.
func (r *snapshotReader) limit(kind protowire.Number) uint64 {
	switch kind {
	case recordHeader:
		return 3*recordOverhead + maxClusterIDBytes
	case recordEntry:
		return 2*(recordOverhead+maxLabelBytes) + fanout.MaxKeyBytes + uint64(r.store.cluster.MaxValueBytes)
	case recordVersion: // it may come from the backup of a cluster with a higher limit for values
		return recordOverhead + fanout.MaxKeyBytes + maxLabelBytes + MaxValueLimit
	case recordTombstone, recordFloor, recordOmitted, recordRetired:
		return recordOverhead + fanout.MaxKeyBytes
	case recordRequest:
		return 2*recordOverhead + MaxRequestIDBytes + fanout.MaxKeyBytes
	}
	return recordOverhead
}

var (
	errTruncated = errors.New("it is truncated")
	errNoCluster = errors.New("a cluster that is not initialized has no keys")
)

// readBytes returns the next n bytes, which are valid until the next call. Its buffer grows as they
// arrive.
func (r *snapshotReader) readBytes(n int) ([]byte, error) {
	r.body = r.body[:0]
	for len(r.body) < n {
		step := min(n-len(r.body), snapshotBuffer)
		r.body = slices.Grow(r.body, step)
		part := r.body[len(r.body) : len(r.body)+step]
		if _, err := io.ReadFull(r.in, part); err == io.EOF || err == io.ErrUnexpectedEOF {
			return nil, errTruncated
		} else if err != nil {
			r.failed = err
			return nil, err
		}
		r.body = r.body[:len(r.body)+step]
	}
	r.bytesRead += int64(n)
	r.sum = crc32.Update(r.sum, castagnoli, r.body)
	return r.body, nil
}

func (r *snapshotReader) header(f *fields) error {
	var (
		id                        []byte
		limit, versions, maxBytes uint64
		s                         = r.store
	)
	for f.next() {
		switch f.num {
		case headerRevision:
			s.revision = f.uint()
		case headerDeletes:
			s.tombstones.deletes = f.uint()
		case headerClusterID:
			id = f.bytes()
		case headerMaxValue:
			limit = f.uint()
		case headerTime:
			s.time = time.Duration(f.notZero())
		case headerFloor:
			s.floor = f.uint()
		case headerVersions:
			versions = f.notZero()
		case headerMaxBytes:
			maxBytes = f.notZero()
		case headerHistoryFloor:
			r.history.floors.common = f.notZero()
		case headerForgotten:
			s.requests.forgotten = time.Duration(f.notZero())
		case headerRetiredSince:
			s.retired.since = f.notZero()
		case headerOmitted:
			r.history.omitted.common = f.notZero()
		default:
			f.unknown()
		}
	}
	required, cluster := setOf(headerRevision, headerDeletes), setOf(headerClusterID, headerMaxValue)
	optional := setOf(headerFloor)
	if f.seen&cluster != 0 {
		required |= cluster
		optional |= setOf(headerTime)
	}
	if f.seen&cluster != 0 && f.seen.has(headerVersions) && s.format >= HistoryFormat {
		optional |= setOf(headerVersions, headerMaxBytes, headerHistoryFloor)
	}
	if f.seen&cluster != 0 && s.format >= WindowFormat {
		optional |= setOf(headerForgotten, headerRetiredSince)
	}
	if f.seen.has(headerVersions) && s.format >= ResumeFormat {
		optional |= setOf(headerOmitted)
	}
	err := f.finish(required, optional)
	if err == nil {
		r.history.limits, err = newHistoryLimits(versions, maxBytes)
	}
	switch {
	case err != nil:
		return err
	case r.history.floors.common > s.revision:
		return fmt.Errorf("its history starts at revision %d, after its own revision, %d", r.history.floors.common, s.revision)
	case r.history.omitted.common > s.revision:
		return fmt.Errorf("its history omits changes up to revision %d, after its own revision, %d", r.history.omitted.common, s.revision)
	case !f.seen.has(headerFloor):
		s.floor = s.revision
	case s.floor >= s.revision:
		return fmt.Errorf("its floor is %d; it must be below its revision, %d", s.floor, s.revision)
	}
	switch mark := s.requests.forgotten; {
	case s.time < 0 || s.time > maxTime:
		return fmt.Errorf("its time is %d ns; the highest is %d", uint64(s.time), maxTime)
	case mark < 0 || mark > max(s.time, writewindow.Earliest):
		return fmt.Errorf("it cannot have forgotten a request at %d ns", uint64(mark))
	case f.seen.has(headerRetiredSince) && (s.retired.since <= s.floor || s.retired.since > s.revision):
		return fmt.Errorf("its format cannot have been raised at revision %d", s.retired.since)
	case f.seen&cluster != 0:
		s.cluster, err = newCluster(id, limit)
		return err
	case s.tombstones.deletes > 0:
		return errNoCluster
	}
	return nil
}

// entryRecord holds the fields that the records of entries and versions share.
type entryRecord struct {
	key, value []byte // part of the reader's buffer
	revision   uint64
	time       time.Time
	expires    time.Duration
	author     Author
	form       form.Form
}

// labelFields returns the optional fields that entries and versions have from [FormFormat] on.
func (r *snapshotReader) labelFields() fieldSet {
	if r.store.format < FormFormat {
		return 0
	}
	return setOf(entryForm, entryMessage, entryMessage+1)
}

func (r *snapshotReader) readEntryField(e *entryRecord, f *fields) {
	switch f.num {
	case entryKey:
		e.key = f.bytes()
	case entryValue:
		e.value = f.bytes()
	case entryRevision:
		e.revision = f.uint()
	case entryTime:
		e.time = f.time()
	case entryExpires:
		e.expires = time.Duration(f.notZero())
	case entryAuthor:
		e.author.Name = string(f.bytes())
	case entryVerified:
		e.author.Verified = f.flag()
	case entryForm:
		e.form = f.form()
	case entryMessage, entryMessage + 1:
		e.author.Message = r.message(f, entryMessage)
	default:
		f.unknown()
	}
}

// entryOf checks a record that was read from f and copies it to an entry. sibling is another
// version of its key, or nil.
func (r *snapshotReader) entryOf(record *entryRecord, f *fields, sibling *Entry) (*Entry, error) {
	e := &Entry{Revision: record.revision, Time: record.time, Expires: record.expires}
	if sibling != nil { // a discarded copy of a short key would stay in the block that it shares with the value
		e.Key = sibling.Key
	} else {
		e.Key = string(record.key)
	}
	if err := r.checkChange(e.Key, e.Revision); err != nil {
		return nil, err
	}
	if err := checkAuthorFields(record.author, f.seen, entryAuthor); err != nil {
		return nil, err
	}
	if record.author.Name != "" && r.store.format < HistoryFormat {
		return nil, errors.New("its format has no authors")
	}
	if record.form.Over(form.Form{}, nil) != record.form {
		return nil, fmt.Errorf("key %q has a form that only a write can have", e.Key)
	}
	unranked, rank := splitRank(record.form)
	e.labels = newLabels(record.author, unranked)
	e.setExtras(nil, rank)
	if !r.keysOnly {
		e.Value = make([]byte, len(record.value))
		copy(e.Value, record.value)
	}
	return e, nil
}

func (r *snapshotReader) entry(f *fields) error {
	var (
		record entryRecord
		origin moment
		author Author // of origin
	)
	for f.next() {
		switch f.num {
		case originRevision:
			origin.revision = f.notZero()
		case originTime:
			origin.time = f.time()
		case originAuthor:
			author.Name = string(f.bytes())
		case originVerified:
			author.Verified = f.flag()
		case originMessage, originMessage + 1:
			author.Message = r.message(f, originMessage)
		default:
			r.readEntryField(&record, f)
		}
	}
	optional := setOf(entryTime, entryExpires, entryAuthor, entryVerified) | r.labelFields()
	if origin.revision != 0 && record.expires == 0 && r.store.format >= prefixHistoryFormat {
		optional |= setOf(originRevision, originTime, originAuthor, originVerified)
		if r.store.format >= FormFormat {
			optional |= setOf(originMessage, originMessage+1)
		}
	}
	if err := f.finish(setOf(entryKey, entryValue, entryRevision), optional); err != nil {
		return err
	}
	e, err := r.entryOf(&record, f, nil)
	if err != nil {
		return err
	}
	if err := checkAuthorFields(author, f.seen, originAuthor); err != nil {
		return err
	}
	if origin.revision != 0 {
		e.setOrigin(&moment{origin.revision, origin.time, newLabels(author, e.labels.form())})
	}
	switch limit := r.store.cluster.MaxValueBytes; {
	case origin.revision >= e.Revision:
		return fmt.Errorf("key %q at revision %d cannot repeat the put at revision %d", e.Key, e.Revision, origin.revision)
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

func (r *snapshotReader) tombstone(f *fields) error {
	t := tombstone{op: fanout.Delete}
	for f.next() {
		switch f.num {
		case tombstoneKey:
			t.key = string(f.bytes())
		case tombstoneRevision:
			t.revision = f.uint()
		case tombstoneSequence:
			t.sequence = f.uint()
		default:
			f.unknown()
		}
	}
	if err := f.finish(setOf(tombstoneKey, tombstoneRevision, tombstoneSequence), 0); err != nil {
		return err
	}
	if err := r.checkChange(t.key, t.revision); err != nil {
		return err
	}
	all := &r.store.tombstones
	switch {
	case r.store.entries.Get(t.key) != nil || all.byKey.Get(t.key) != nil:
		return fmt.Errorf("key %q occurs twice", t.key)
	case t.sequence < all.oldest() || t.sequence >= all.deletes:
		return fmt.Errorf("delete %d is not among the last of %d", t.sequence, all.deletes)
	case r.tombCount > 0 && (t.sequence <= r.lastTomb.sequence || t.revision < r.lastTomb.revision):
		return fmt.Errorf("delete %d at revision %d follows delete %d at revision %d",
			t.sequence, t.revision, r.lastTomb.sequence, r.lastTomb.revision)
	}
	all.put(&t)
	r.lastTomb = t
	r.tombCount++
	return nil
}

// checkChange runs the checks that entries and tombstones share.
func (r *snapshotReader) checkChange(key string, revision uint64) error {
	switch {
	case !r.store.initialized():
		return errNoCluster
	case revision == 0 || revision > r.store.revision:
		return fmt.Errorf("key %q changed at revision %d; the snapshot has revision %d", key, revision, r.store.revision)
	}
	return fanout.CheckKey(key)
}

func (r *snapshotReader) trailer(f *fields) error {
	var entries, tombstones, requests, versions uint64
	for f.next() {
		switch f.num {
		case trailerEntries:
			entries = f.uint()
		case trailerTombstones:
			tombstones = f.uint()
		case trailerRequests:
			requests = f.uint()
		case trailerVersions:
			versions = f.notZero()
		default:
			f.unknown()
		}
	}
	if err := f.finish(setOf(trailerEntries, trailerTombstones, trailerRequests), setOf(trailerVersions)); err != nil {
		return err
	}
	if versions != r.versionCount {
		return fmt.Errorf("it counts %d versions; there are %d", versions, r.versionCount)
	}
	haveEntries, haveRequests := uint64(r.store.entries.Len()), uint64(len(r.store.requests.list))
	if entries != haveEntries || tombstones != r.tombCount || requests != haveRequests {
		return fmt.Errorf("it counts %d keys, %d tombstones and %d requests; there are %d, %d and %d",
			entries, tombstones, requests, haveEntries, r.tombCount, haveRequests)
	}
	return nil
}

// checksum reads and checks the last record. Nothing may follow it.
func (r *snapshotReader) checksum() error {
	r.offset = r.bytesRead
	tag := protowire.AppendTag(nil, recordChecksum, protowire.Fixed32Type)
	b, err := r.readBytes(len(tag))
	if err != nil {
		return err
	}
	if string(b) != string(tag) {
		return errors.New("the checksum is missing")
	}
	want := r.sum
	if b, err = r.readBytes(protowire.SizeFixed32()); err != nil {
		return err
	}
	if have, _ := protowire.ConsumeFixed32(b); have != want {
		return fmt.Errorf("its checksum is %08x, but its content hashes to %08x", have, want)
	}
	switch _, err := r.in.ReadByte(); err {
	case io.EOF:
		return nil
	case nil:
		return errors.New("unexpected data after the checksum")
	default:
		r.failed = err
		return err
	}
}

// Stage is the first half of [FSM.Restore]. It reads a snapshot into a state machine without a
// ring, and leaves f unchanged. isBackup is true for a restored backup without a later command, and
// for a stored snapshot that lacks a floor.
func (f *FSM) Stage(snapshot io.Reader) (staged *FSM, isBackup bool, err error) {
	s, err := f.load(snapshot)
	if err != nil {
		return nil, false, err
	}
	staged = &FSM{logger: f.logger, limits: f.limits, store: s}
	staged.cacheCluster()
	staged.format.Store(int32(s.format))
	return staged, s.floor == s.revision, nil // see Backup.MoveTo
}

// Adopt is the second half of [FSM.Restore]. Both states must be committed, so a Reset is published
// only if their revisions differ. Nothing may be applied to f during the call, or to staged from
// then on.
func (f *FSM) Adopt(staged *FSM) { f.replace(staged.store, staged.Revision() != f.Revision()) }
