package fsm

import (
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"time"
)

const (
	// MaxRequestIDBytes is the maximum length of a request ID.
	MaxRequestIDBytes = 64
	// RequestLifetime is how long the result of a command with a request ID is kept, by the cluster's time.
	// The oldest results are dropped earlier if there are more than 131,072.
	RequestLifetime = 5 * time.Minute

	// keptRequests is the maximum number of results that are kept. All replicas need the same
	// value, so it is not an option. A change of it is a change of the snapshot format.
	keptRequests = 131_072
)

// request is the result of a command with a request id. It is immutable.
type request struct {
	id   string
	sum  uint32        // Command.checksum
	time time.Duration // time of the cluster when the command was applied
	Result
}

// checksum returns a checksum of the command without its stamp and author, to recognize a retry, which
// may come from another process.
func (c Command) checksum() uint32 {
	c.Stamp, c.Author = Stamp{}, Author{}
	return crc32.Checksum(c.Append(nil), castagnoli)
}

// dependsOnState reports whether the command may have another result next time, because that
// depends on the state.
func (r Result) dependsOnState() bool {
	_, _, ok := refusal(r.Err)
	return r.Err == nil || ok
}

// refusal returns what a snapshot stores of the error with which the state refuses a command: the key, and its
// present revision after a conflict. It returns false for other errors. These do not depend on the state.
func refusal(err error) (key string, conflict *uint64, ok bool) {
	if missing, ok := errors.AsType[*NotFoundError](err); ok {
		return missing.Key, nil, true
	}
	if e, ok := errors.AsType[*ConflictError](err); ok {
		return e.Key, &e.Revision, true
	}
	return "", nil, false
}

// requests holds the results that are kept, in the order of their commands, which is also the order
// of their times.
type requests struct {
	keep int
	list []*request // oldest first
	byID map[string]*request
}

func newRequests(keep int) requests {
	return requests{keep: keep, byID: make(map[string]*request)}
}

// resultFor returns the result for a later command with the same request id: the kept one if the
// commands are equal, and an error otherwise. revision is that of the later command.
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
		r.list[i] = nil
	}
	// The next append that exceeds the capacity copies only the remaining elements.
	r.list = r.list[n:]
}

// clone copies only pointers, at most keptRequests.
func (r *requests) clone() []*request { return slices.Clone(r.list) }
