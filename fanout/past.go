package fanout

import (
	"math"
	"slices"
	"strings"
)

// pastReader is the one reader of past events, for watchers that resume and for [internal.Replay]; see
// ADR 50. It reads the ring, and asks the producer for what the ring lacks. One goroutine at a time
// may use it.
//
// A purge leaves the key's values in the ring, whose events never change. Each event must therefore
// pass withoutPurged when its consumer receives it, which also covers a purge during the replay.
type pastReader struct {
	filter   Filter
	cursor   *Cursor
	backfill backfillFunc // nil if the ring is all that there is
	unread   []*Event     // from the ring, these include other keys and control events
	clean    uint64       // unread honors all purges up to this revision; 0 if it is from the ring
	buf      []*Event
}

// backfillFunc returns the next few events that match a filter above after, where the ring lacks
// those up to lost. They are complete up to through, which is above after, and honor all purges up to
// clean, which is at least through. It calls pause during a long search, and fails if it cannot
// prove that no event is missing.
type backfillFunc = func(filter Filter, after, lost uint64, pause func() error) (events []*Event, through, clean uint64, err error)

const (
	readerBatch  = 64   // events in one read of the ring
	replayStride = 4096 // events that [internal.Replay] reads between two pauses
)

func newPastReader(filter Filter, cursor *Cursor, backfill backfillFunc) pastReader {
	return pastReader{filter: filter, cursor: cursor, backfill: backfill, buf: make([]*Event, 0, readerBatch)}
}

// read replaces unread with the next events. If the backfill fails, it returns that error, and
// unread starts with the control event that reports the loss.
func (r *pastReader) read(pause func() error) error {
	after := r.cursor.Last()
	clear(r.buf)
	r.buf = r.cursor.Poll(r.buf[:0])
	r.unread, r.clean = r.buf, 0
	if r.backfill == nil {
		return nil
	}
	switch i := slices.IndexFunc(r.unread, (*Event).Control); {
	case i > 0: // leave the loss to the next read
		r.unread = r.unread[:i]
		r.cursor.seek(r.unread[i-1].Revision)
	case i == 0:
		return r.fill(after, r.unread[0].Revision, pause)
	}
	return nil
}

// fill replaces unread with a backfill, and moves the cursor past it. After an error nothing has
// changed.
func (r *pastReader) fill(after, lost uint64, pause func() error) error {
	events, through, clean, err := r.backfill(r.filter, after, lost, pause)
	if err != nil {
		return err
	}
	r.unread, r.clean = events, clean
	r.cursor.seek(through)
	return nil
}

// withoutPurged returns what a consumer may see of e, or nil if it is a put whose value was purged.
func (r *pastReader) withoutPurged(e *Event) *Event {
	switch ring := r.cursor.ring; {
	case !ring.isPurged(e.Key, max(e.Revision, r.clean+1)):
		return e
	case e.Op == Put && !ring.keptByPurge(e.Key, e.Revision):
		return nil
	}
	return e.withoutPrevValue()
}

// isPurged reports whether a key may have been purged at or after a revision. It can wait for the
// producer.
func (r *Ring) isPurged(key string, revision uint64) bool {
	return r.purgedSince != nil && key != "" && r.purgedSince(key, revision)
}

// withoutPrevValue returns a copy, because other consumers share the event.
func (e *Event) withoutPrevValue() *Event {
	stripped := *e
	stripped.PrevValue, stripped.PrevPurged = nil, e.PrevValue != nil || e.PrevPurged
	return &stripped
}

// EventsAfter returns how many events follow a revision, or the largest int if the ring may lack some.
func (internal) EventsAfter(ring *Ring, revision uint64) int {
	pos, lost := ring.search(revision)
	if lost {
		return math.MaxInt
	}
	return int(ring.head.Load() - pos)
}

// Replay visits the events that match filter in order, above one revision and up to another, whose
// events must have been published. It calls pause every millisecond or so. It stops with the error
// of backfill, pause or visit, or with purged set at a put whose value was purged.
func (internal) Replay(
	ring *Ring, backfill backfillFunc, filter Filter, after, through uint64, pause func() error, visit func(*Event) error,
) (purged bool, err error) {
	r, prefix := newPastReader(filter, ring.cursor(after, nil), backfill), filter.Prefix()
	through = min(through, ring.Revision())
	for sincePause := 0; r.cursor.Last() < through; sincePause += max(len(r.unread), readerBatch) {
		if sincePause >= replayStride {
			if err := pause(); err != nil {
				return false, err
			}
			sincePause = 0
		}
		last := r.cursor.Last()
		err := r.read(pause)
		if r.cursor.Last() == last { // unpublished events have evicted all others
			err = r.fill(last, through, pause)
		}
		if err != nil {
			return false, err
		}
		for _, e := range r.unread {
			if e.Revision > through {
				return false, nil
			}
			if r.clean == 0 && !(strings.HasPrefix(e.Key, prefix) && filter.Match(e.Key)) {
				continue
			}
			if e = r.withoutPurged(e); e == nil {
				return true, nil
			}
			if err := visit(e); err != nil {
				return false, err
			}
		}
	}
	return false, nil
}
