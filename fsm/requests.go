package fsm

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/writewindow"
)

const (
	// MaxRequestIDBytes is the maximum length of a request ID.
	MaxRequestIDBytes = 64
	// RequestLifetime is how long the result of a command with a request ID is kept, by the
	// cluster's time. The oldest results are dropped earlier if there are more than 131,072.
	RequestLifetime = 5 * time.Minute

	// keptRequests is the maximum number of results kept. All replicas must agree on it, so it is
	// not an option, and changing it changes the snapshot format.
	keptRequests = 131_072
)

// request is the result of a command with a request ID. It is immutable.
type request struct {
	id   string
	sum  uint32        // Command.checksum
	time time.Duration // cluster time when the command was applied
	Result
}

// checksum returns a checksum of the command without its stamp, window and author, to recognize a
// retry, which may come from another process.
func (c Command) checksum() uint32 {
	c.Stamp, c.Window, c.Author = Stamp{}, writewindow.Window{}, Author{}
	if c.encodedSize() > maxPooledBytes {
		return crc32.Checksum(c.Append(nil), castagnoli)
	}
	encoded := checksumBuffers.Get().(*[]byte)
	defer checksumBuffers.Put(encoded)
	*encoded = c.Append((*encoded)[:0])
	return crc32.Checksum(*encoded, castagnoli)
}

// maxPooledBytes keeps small writes from holding on to the buffer of a huge one.
const maxPooledBytes = 2 << 20

// checksumBuffers saves every node an allocation of each write's size.
var checksumBuffers = sync.Pool{New: func() any { return new([]byte) }}

// dependsOnState reports whether applying the command again could give a different result.
func (r Result) dependsOnState() bool {
	_, _, ok := rejection(r.Err)
	return r.Err == nil || ok || errors.Is(r.Err, ErrConflict) // that of a prefix has no key
}

// rejection extracts what a snapshot stores of a state-dependent error: the key and, for a
// conflict, its revision. It returns false for any other error.
func rejection(err error) (key string, conflict *uint64, ok bool) {
	if missing, ok := errors.AsType[*NotFoundError](err); ok {
		return missing.Key, nil, true
	}
	if e, ok := errors.AsType[*ConflictError](err); ok {
		return e.Key, &e.Revision, true
	}
	return "", nil, false
}

// requests holds recent results in log order, which is also time order.
type requests struct {
	keep int
	list []*request // oldest first
	byID map[string]*request
	// forgotten is when the newest result that was dropped in this epoch had been applied. It is
	// 0 until one is dropped in [WindowFormat]; earlier formats neither use nor store it.
	forgotten time.Duration
}

func newRequests(keep int) requests {
	return requests{keep: keep, byID: make(map[string]*request)}
}

// resultFor returns the result for a later command with the same request ID: the stored one if it
// is a retry, and an error otherwise. revision is the later command's.
func (q *request) resultFor(c Command, revision uint64) Result {
	if q.sum != c.checksum() {
		return Result{Revision: revision, Err: fmt.Errorf("%w, at revision %d: %q; use a unique ID for each request", ErrRequestReused, q.Revision, q.id)}
	}
	return q.Result
}

// add keeps a result. If there are too many it drops the oldest.
func (r *requests) add(q *request) {
	if len(r.list) == r.keep {
		r.forget(1)
	}
	r.list = append(r.list, q)
	r.byID[q.id] = q
}

// expire drops the results that are older than RequestLifetime.
func (r *requests) expire(now time.Duration) {
	n := 0
	for n < len(r.list) && r.list[n].time+RequestLifetime <= now {
		n++
	}
	r.forget(n)
}

func (r *requests) forget(n int) {
	for i, old := range r.list[:n] {
		delete(r.byID, old.id)
		r.forgotten = max(old.time, writewindow.Earliest)
		r.list[i] = nil
	}
	// The next append that exceeds the capacity copies only the remaining elements.
	r.list = r.list[n:]
}

// clone copies only pointers, at most keptRequests.
func (r *requests) clone() []*request { return slices.Clone(r.list) }

// Encoding of a request in a snapshot; see snapshot.go.

const (
	requestID       protowire.Number = 1
	requestCommand  protowire.Number = 2
	requestTime     protowire.Number = 3
	requestRevision protowire.Number = 4
	requestPrevious protowire.Number = 5
	requestKey      protowire.Number = 6
	requestConflict protowire.Number = 7
	requestSince    protowire.Number = 8
)

func (q *request) appendRecord(dst []byte) []byte {
	dst = appendBytes(dst, requestID, q.id)
	dst = appendFixed32(dst, requestCommand, q.sum)
	dst = appendUint(dst, requestTime, uint64(q.time))
	dst = appendUint(dst, requestRevision, q.Revision)
	dst = appendUnless0(dst, requestPrevious, q.PrevRevision)
	if e, ok := errors.AsType[*prefixConflict](q.Err); ok {
		dst = appendUint(appendBytes(dst, requestKey, e.prefix), requestSince, e.since)
	} else if key, conflict, ok := rejection(q.Err); ok {
		dst = appendBytes(dst, requestKey, key)
		if conflict != nil {
			dst = appendUint(dst, requestConflict, *conflict)
		}
	}
	return dst
}

func (r *snapshotReader) request(f *fields) error {
	var (
		q        request
		key      string
		conflict uint64
		since    uint64
	)
	for f.next() {
		switch f.num {
		case requestID:
			q.id = string(f.bytes())
		case requestCommand:
			q.sum = f.fixed32()
		case requestTime:
			q.time = time.Duration(f.uint())
		case requestRevision:
			q.Revision = f.uint()
		case requestPrevious:
			q.PrevRevision = f.notZero()
		case requestKey:
			key = string(f.bytes())
		case requestConflict:
			conflict = f.uint()
		case requestSince:
			since = f.uint()
		default:
			f.unknown()
		}
	}
	optional := setOf(requestPrevious, requestKey)
	if f.seen.has(requestKey) {
		optional = setOf(requestKey, requestConflict)
	}
	if r.store.format >= WindowFormat && f.seen.has(requestKey) && f.seen.has(requestSince) {
		optional = setOf(requestKey, requestSince)
	}
	if err := f.finish(setOf(requestID, requestCommand, requestTime, requestRevision), optional); err != nil {
		return err
	}
	if f.seen.has(requestSince) {
		if err := checkPrefix(key); err != nil {
			return err
		}
		q.Err = &prefixConflict{key, since}
	} else if f.seen.has(requestKey) {
		if err := fanout.CheckKey(key); err != nil {
			return err
		}
		q.Err = &NotFoundError{Key: key}
		if f.seen.has(requestConflict) {
			q.Err = &ConflictError{Key: key, Revision: conflict}
		}
	}
	if err := r.checkRequest(&q); err != nil {
		return err
	}
	r.store.requests.add(&q)
	r.lastReq = &q
	return nil
}

func (r *snapshotReader) checkRequest(q *request) error {
	all := &r.store.requests
	_, twice := all.byID[q.id]
	switch {
	case !r.store.initialized():
		return errNoCluster
	case q.id == "" || len(q.id) > MaxRequestIDBytes:
		return fmt.Errorf("a request ID is %d bytes; it must be 1 to %d", len(q.id), MaxRequestIDBytes)
	case twice:
		return fmt.Errorf("request %q occurs twice", q.id)
	case len(all.list) == all.keep:
		return fmt.Errorf("there are more than %d requests", all.keep)
	case q.time < 0 || q.time > r.store.time || q.time+RequestLifetime <= r.store.time:
		return fmt.Errorf("request %q has the time %d ns; the snapshot has %d ns", q.id, uint64(q.time), r.store.time)
	case q.Revision == 0 || q.Revision > r.store.revision || q.PrevRevision >= q.Revision:
		return fmt.Errorf("request %q has revision %d and previous revision %d; the snapshot has revision %d", q.id, q.Revision, q.PrevRevision, r.store.revision)
	case r.lastReq != nil && !q.canFollow(r.lastReq, r.store.format >= WindowFormat):
		return fmt.Errorf("request %q follows %q", q.id, r.lastReq.id)
	}
	return nil
}

// canFollow reports whether q can have been applied after last. From [WindowFormat] on, renewals
// may share a revision.
func (q *request) canFollow(last *request, mayShare bool) bool {
	return (q.Revision > last.Revision || mayShare && q.Revision == last.Revision) && q.time >= last.time
}
