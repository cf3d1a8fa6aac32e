package fanouttest

import (
	"bytes"
	"errors"
	"fmt"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

// TB is the part of [testing.TB] that [Receiver.Check] needs. Property tests also implement it.
type TB interface {
	Helper()
	Errorf(format string, args ...any)
}

// Check runs all checks and reports those that fail. through is the revision up to which the
// receiver should have everything; see [Receiver.ReliableOrFlagged]. If the watcher was drained,
// use [Log.Last]. If it was stopped before, use [Receiver.Through].
func (r *Receiver) Check(t TB, through uint64) {
	t.Helper()
	for _, err := range r.checks(through) {
		if err != nil {
			t.Errorf("%v", err)
		}
	}
}

// Verify runs all checks and returns the errors of those that fail, joined, or nil. See
// [Receiver.Check].
func (r *Receiver) Verify(through uint64) error {
	return errors.Join(r.checks(through)...)
}

// checks runs the checks that apply to the receiver. If its watcher closed with [fanout.ErrLagged],
// they cover only the events before that.
func (r *Receiver) checks(through uint64) []error {
	if err := r.log.Err(); err != nil {
		return []error{err}
	}
	if r.history().cancelled() {
		through = min(through, r.Through())
	}
	all := []error{
		r.Genuine(),
		r.Ordered(),
		r.Unique(),
		r.Whole(through),
		r.Exact(),
		r.Chained(),
	}
	if !r.unmarked {
		all = append(all, r.ReliableOrFlagged(through), r.Converged(through))
	}
	return all
}

// Errors to compare with [errors.Is]. Each stands for a broken guarantee, and every error of this
// package wraps one of them.
var (
	// ErrHistory means that the writer is at fault: a revision does not increase, a batch is
	// incomplete, or a PrevRevision is wrong. The receivers then cannot be checked.
	ErrHistory = errors.New("fanouttest: not a history")
	// ErrForeign means that an event was never committed, differs from the committed one, or does
	// not match the receiver's filter or operations.
	ErrForeign = errors.New("fanouttest: foreign event")
	// ErrOrder means that an event came after a later one, or is below the start.
	ErrOrder = errors.New("fanouttest: out of order")
	// ErrRepeat means that a change was received twice.
	ErrRepeat = errors.New("fanouttest: received twice")
	// ErrTornBatch means that only a part of a batch was received.
	ErrTornBatch = errors.New("fanouttest: torn batch")
	// ErrLost means that a change was not received and not reported as lost.
	ErrLost = errors.New("fanouttest: lost and not flagged")
	// ErrMarker means that a Lagged event reports more than was lost.
	ErrMarker = errors.New("fanouttest: marker is not exact")
	// ErrChain means that PrevRevision does not show a loss at the key's next event, or shows one
	// where nothing was lost.
	ErrChain = errors.New("fanouttest: broken chain")
	// ErrStale means that a state lacks changes that the consumer had received or was notified of
	// before it read the state.
	ErrStale = errors.New("fanouttest: stale read")
	// ErrDiverged means that a state that was read, or that results from the events, is not the
	// committed one.
	ErrDiverged = errors.New("fanouttest: diverged")
)

const contextRecords = 3 // records shown before and after a failure

// violation returns the error for a guarantee that is broken at the given record, with the
// surrounding records. If something is missing at the end, at is the number of records.
func (h *history) violation(guarantee error, at int, format string, args ...any) error {
	var b strings.Builder
	for i := max(0, at-contextRecords); i < min(len(h.records), at+contextRecords+1); i++ {
		sign := " "
		if i == at {
			sign = ">"
		}
		fmt.Fprintf(&b, "\n\t%s %s", sign, h.records[i])
	}
	if at >= len(h.records) {
		b.WriteString("\n\t> the end")
		if h.ended != nil {
			fmt.Fprintf(&b, ": %v", h.ended)
		}
	}
	return fmt.Errorf("%w: receiver %q of %s, which starts at %d: %s; recorded there:%s",
		guarantee, h.name, h.filter, h.start, fmt.Sprintf(format, args...), b.String())
}

func (r record) String() string {
	if r.event == nil {
		return fmt.Sprintf("read of %d keys at %d", len(r.state), r.revision)
	}
	if r.isAnswer {
		return "answer: " + describe(r.event)
	}
	return describe(r.event)
}

// describe returns a short description of an event: "put a at 7, 2 of 3", "lagged 4..6", "reset at
// 9".
func describe(e *fanout.Event) string {
	switch {
	case e.Op == fanout.Lagged && e.Key != "":
		return fmt.Sprintf("%v %q %d..%d", e.Op, e.Key, e.PrevRevision, e.Revision)
	case e.Op == fanout.Lagged:
		return fmt.Sprintf("%v %d..%d", e.Op, e.PrevRevision, e.Revision)
	case e.Control():
		return fmt.Sprintf("%v at %d", e.Op, e.Revision)
	case e.BatchSize > 1:
		return fmt.Sprintf("%v %q at %d, %d of %d", e.Op, e.Key, e.Revision, e.Batch+1, e.BatchSize)
	}
	return fmt.Sprintf("%v %q at %d", e.Op, e.Key, e.Revision)
}

// Genuine checks that the receiver got only committed changes, unmodified, and only those for its
// filter and operations. A Reset must match a replaced state. An answer must be the key's state at
// its revision. The error wraps [ErrForeign].
func (r *Receiver) Genuine() error {
	h := r.history()
	state := r.log.State(h.start, h.filter)
	for i, e := range h.initials() {
		if e.Control() {
			continue // a misplaced one is found by Ordered
		}
		if wrong := initialDiffers(e, state); wrong != "" {
			return h.violation(ErrForeign, i, "%s of the initial state: %s", describe(e), wrong)
		}
		if !h.wants(e) {
			return h.violation(ErrForeign, i, "%s is not for this receiver", describe(e))
		}
	}
	for i, e := range h.events() {
		if e.Op == fanout.Lagged || e.Op == fanout.Progress {
			continue
		}
		if h.records[i].isAnswer {
			if wrong := h.answerDiffers(e); wrong != "" {
				return h.violation(ErrForeign, i, "the answer %s is not what was committed: %s", describe(e), wrong)
			}
			continue
		}
		committed := h.find(e.Revision, e.Key)
		if committed == nil {
			return h.violation(ErrForeign, i, "%s was never committed", describe(e))
		}
		if wrong := h.differs(e, committed); wrong != "" {
			return h.violation(ErrForeign, i, "%s is not what was committed: %s", describe(e), wrong)
		}
		if !h.wants(e) {
			return h.violation(ErrForeign, i, "%s is not for this receiver", describe(e))
		}
	}
	return nil
}

// answerDiffers returns what is wrong with an answer, compared with the state of its key at that
// revision.
func (h *history) answerDiffers(e *fanout.Event) string {
	if !h.wants(e) {
		return "it is not for this receiver"
	}
	last := h.lastOf(e.Key, e.Revision)
	switch {
	case last == nil:
		return "there never was such a key"
	case (e.Op == fanout.Put) != (last.Op == fanout.Put):
		return fmt.Sprintf("the last change there is %s", describe(last))
	case e.Op == fanout.Put && (last.Revision != e.Revision || !bytes.Equal(last.Value, e.Value)):
		return fmt.Sprintf("the last change there is %s with %q", describe(last), last.Value)
	}
	return ""
}

// initialDiffers returns what is wrong with an event of the initial state.
func initialDiffers(e *fanout.Event, state State) string {
	entry, ok := state[e.Key]
	switch {
	case e.Op != fanout.Put:
		return "it is not a put"
	case !ok:
		return "the state has no such key"
	case !entry.equal(Entry{Revision: e.Revision, Value: e.Value}):
		return fmt.Sprintf("its value is %q, want %q of revision %d", e.Value, entry.Value, entry.Revision)
	}
	return ""
}

// differs describes the first field in which an event differs from the committed one.
func (h *history) differs(e, committed *fanout.Event) string {
	size := func(e *fanout.Event) uint32 { return max(e.BatchSize, 1) } // 0 and 1 mean the same
	switch {
	case e.Op != committed.Op:
		return fmt.Sprintf("it was %v", committed.Op)
	case !bytes.Equal(e.Value, committed.Value):
		return fmt.Sprintf("its value is %q, want %q", e.Value, committed.Value)
	case !h.atLeastOnce && !h.conflated && !bytes.Equal(e.PrevValue, committed.PrevValue):
		return fmt.Sprintf("its PrevValue is %q, want %q", e.PrevValue, committed.PrevValue)
	case e.PrevRevision != committed.PrevRevision:
		return fmt.Sprintf("its PrevRevision is %d, want %d", e.PrevRevision, committed.PrevRevision)
	case e.Batch != committed.Batch || size(e) != size(committed):
		return fmt.Sprintf("it was number %d of %d", committed.Batch+1, size(committed))
	case e.Op != fanout.Reset && !e.Time.Equal(committed.Time):
		return fmt.Sprintf("its time is %v, want %v", e.Time, committed.Time)
	}
	return ""
}

// Ordered checks the order of events. Changes must come in revision order and above the start. A
// Lagged event must come after all events below its range and before those above. Reset and
// Progress must come after all events up to their revision. An initial state must end with a
// Progress event at the start. The error wraps [ErrOrder].
//
// With [AtLeastOnce] nothing is checked, because the receiver itself restores the order of each key
// by ignoring duplicates. With [Healing] duplicates are already removed, and the revisions of each
// key must grow.
func (r *Receiver) Ordered() error {
	if r.healing {
		return r.history().keysOrdered()
	}
	if r.atLeastOnce {
		return nil
	}
	h := r.history()
	if err := h.initialOrdered(); err != nil {
		return err
	}
	through, batch := h.start, ^uint32(0) // position after the last event
	for i, e := range h.events() {
		at, number := e.Revision, e.Batch
		behind := at < through || at == through && number < batch
		if e.Control() {
			number = ^uint32(0) // nothing more may come at its revision
			switch e.Op {
			case fanout.Lagged:
				behind = e.PrevRevision <= through
			case fanout.Progress:
				behind = at < through
			case fanout.Reset:
				behind = at <= through
			}
		}
		if behind {
			return h.violation(ErrOrder, i, "%s comes after revision %d", describe(e), through)
		}
		through, batch = max(through, at), number
	}
	return nil
}

// keysOrdered checks that each key's revisions increase.
func (h *history) keysOrdered() error {
	last := make(map[string]uint64)
	for i, e := range h.events() {
		if e.Control() {
			continue
		}
		if e.Revision <= last[e.Key] {
			return h.violation(ErrOrder, i, "%s comes after revision %d of its key", describe(e), last[e.Key])
		}
		last[e.Key] = e.Revision
	}
	return nil
}

// initialOrdered checks that the initial state has only Puts and ends with Progress at the start.
func (h *history) initialOrdered() error {
	for i, e := range h.initials() {
		if e.Control() {
			return h.violation(ErrOrder, i, "%s is not allowed in the initial state", describe(e))
		}
	}
	if h.initial && h.initialReceived() {
		if end := h.records[h.body-1].event; end.Revision != h.start {
			return h.violation(ErrOrder, h.body-1, "the initial state ends with %s, want %d", describe(end), h.start)
		}
	}
	return nil
}

// Unique checks that nothing was received twice: no change, no Reset, and no key of an initial
// state. With [AtLeastOnce] nothing is checked. The error wraps [ErrRepeat].
func (r *Receiver) Unique() error {
	if r.atLeastOnce {
		return nil
	}
	h := r.history()
	seen := make(map[place]int)
	keys := make(map[string]bool)
	for i, e := range h.initials() {
		if keys[e.Key] {
			return h.violation(ErrRepeat, i, "the initial state has %q twice", e.Key)
		}
		keys[e.Key] = true
		seen[placeOf(e)] = i
	}
	for i, e := range h.events() {
		if e.Op == fanout.Lagged || e.Op == fanout.Progress {
			continue
		}
		if first, ok := seen[placeOf(e)]; ok {
			return h.violation(ErrRepeat, i, "%s was received before, as number %d of %d", describe(e), first+1, len(h.records))
		}
		seen[placeOf(e)] = i
	}
	return nil
}

// place identifies a change. A Reset has no key.
type place struct {
	revision uint64
	key      string
}

func placeOf(e *fanout.Event) place { return place{e.Revision, e.Key} }

// Whole checks that for each batch up to through, the receiver got all of its matching changes or
// none. With [Conflated] a change may be missing if its key has a later one. With [AtLeastOnce]
// nothing is checked. The error wraps [ErrTornBatch].
func (r *Receiver) Whole(through uint64) error {
	if r.atLeastOnce {
		return nil
	}
	h := r.history()
	b := h.arrivals()
	checked := uint64(0) // the events of a batch are consecutive
	for i, e := range h.events() {
		if e.Control() || e.BatchSize < 2 || e.Revision > through || e.Revision == checked {
			continue
		}
		checked = e.Revision
		if key, missing := b.missing(e.Revision); missing {
			return h.violation(ErrTornBatch, i, "the batch at revision %d lacks the change of %q", e.Revision, key)
		}
	}
	return nil
}

// arrivals records which of the changes for a receiver have arrived.
type arrivals struct {
	*history
	received map[place]bool
	newest   map[string]uint64 // revision of the newest change of each key
}

func (h *history) arrivals() arrivals {
	b := arrivals{history: h, received: make(map[place]bool), newest: make(map[string]uint64)}
	for _, e := range h.events() {
		if !e.Control() {
			b.received[placeOf(e)] = true
		}
	}
	for _, e := range h.view.changes {
		if h.wants(e) {
			b.newest[e.Key] = e.Revision
		}
	}
	return b
}

// whole reports whether the receiver has all changes of a revision.
func (b arrivals) whole(revision uint64) bool {
	_, missing := b.missing(revision)
	return !missing
}

// missing returns a key whose change at revision is missing although others of that revision were
// received.
func (b arrivals) missing(revision uint64) (key string, missing bool) {
	for i := b.indexAfter(revision - 1); i < len(b.view.changes) && b.view.changes[i].Revision == revision; i++ {
		e := b.view.changes[i]
		superseded := b.conflated && b.newest[e.Key] > revision
		if b.wants(e) && !b.received[placeOf(e)] && !superseded {
			return e.Key, true
		}
	}
	return "", false
}
