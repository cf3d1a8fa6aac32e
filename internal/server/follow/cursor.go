package follow

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// WantedPosition describes a valid position, for error messages.
const WantedPosition = "position, from " + protocol.HeaderPosition + " of the last reply, or omit it to start over"

// cursor is a parsed [Query].
type cursor struct {
	filter   fanout.Filter
	from     *protocol.FollowPosition // nil starts with the current values
	prev     bool
	maxBytes int
}

func parseQuery(q Query) (c cursor, err error) {
	c.prev, c.maxBytes = q.Prev, q.MaxBytes
	if c.filter, err = fanout.UnionFilter(strings.Split(q.Patterns, "\n")...); err != nil {
		return c, protocol.KeyError(err)
	}
	if q.Position == "" {
		return c, nil
	}
	from, ok := protocol.ParseFollowPosition(q.Position)
	if !ok {
		why := fmt.Sprintf("header %s is %.100q; send one %s", protocol.HeaderFollowPosition, q.Position, WantedPosition)
		return c, &protocol.Error{Code: protocol.CodeBadRequest, Description: why}
	}
	c.from = &from
	return c, nil
}

// needs returns the revision that a node must have reached to continue.
func (c cursor) needs() uint64 {
	if c.from.Steps > 0 {
		return c.from.Revision + 1
	}
	return c.from.Revision
}

var (
	errBehind = errors.New("the position is ahead of this node")
	errFull   = errors.New("the page is full")
)

// codeOf returns the [*protocol.Error] in err, or nil.
func codeOf(err error) *protocol.Error {
	coded, _ := errors.AsType[*protocol.Error](err)
	return coded
}

func isGone(err error) bool { return errors.Is(err, &protocol.Error{Code: protocol.CodeGone}) }

// reader fills the page that follows a cursor.
type reader struct {
	cursor
	store Store
	pause func() error
	page  page
}

// read returns the next page of what the client lacks. It appends the payload to buf, and calls pause
// like [Store.Replay]. It fails with errBehind, or with an error of the store or of pause.
func (c cursor) read(store Store, cluster string, maxPayload int, buf []byte, pause func() error) (*page, error) {
	r := &reader{cursor: c, store: store, pause: pause, page: page{data: buf, maxBytes: c.maxBytes, maxPayload: maxPayload}}
	r.page.position.Cluster = cluster
	if c.from != nil && !c.from.IsForeign(cluster) {
		if err := r.resume(); !isGone(err) {
			return &r.page, err
		}
	}
	state, err := store.State(c.filter)
	if err != nil {
		return nil, err
	}
	r.page.restart(state.Revision, "")
	r.page.reset = true
	return &r.page, r.addValues(state)
}

// resume adds the changes to the keys that the client has, and then the keys that it lacks.
func (r *reader) resume() (err error) {
	var state State
	if r.from.After == "" {
		state.Revision, err = r.store.Revision()
	} else {
		state, err = r.store.State(r.filter)
	}
	if err != nil {
		return err
	}
	if state.Revision < r.needs() {
		return errBehind
	}
	last := r.from.After
	if r.from.Checksum != 0 {
		if last, err = r.findLastKey(state); err != nil {
			return err
		}
	}
	r.page.restart(r.from.Revision, last)
	if complete, err := r.addChanges(state.Revision); err != nil || !complete || last == "" {
		return err
	}
	if err := r.addValues(state); err != nil || r.page.position.After != last {
		return err
	}
	return r.makeRoom(state, last)
}

// findLastKey returns the key of a shortened position. If that was deleted, nobody knows which of
// the keys with the same start the client has.
func (r *reader) findLastKey(state State) (key string, err error) {
	err = r.visitValues(state, r.from.After, func(c protocol.Change) bool {
		if protocol.KeyChecksum(c.Key) == r.from.Checksum {
			key = c.Key
		}
		return key == "" && strings.HasPrefix(c.Key, r.from.After)
	})
	if err == nil && key == "" {
		err = &protocol.Error{Code: protocol.CodeGone}
	}
	return key, err
}

// addChanges adds the changes up to a revision, and reports whether all of them fit.
func (r *reader) addChanges(through uint64) (complete bool, err error) {
	at := &r.page.position
	var revision []*fanout.Event
	full := false
	if at.Revision < through {
		err = r.store.Replay(r.filter, at.Revision, through, r.pause, func(e *fanout.Event) error {
			if len(revision) > 0 && e.Revision != revision[0].Revision {
				if full = !r.addRevision(revision); full {
					return errFull
				}
				revision = revision[:0]
			}
			if at.After == "" || e.Key <= at.After {
				revision = append(revision, e)
			}
			return nil
		})
	}
	switch {
	case full:
		return false, nil
	case err != nil:
		return false, err
	case len(revision) > 0 && !r.addRevision(revision):
		return false, nil
	}
	at.Revision = through
	return true, nil
}

// addRevision adds the changes of one revision, and reports whether all of them fit. It splits only
// the first revision of a page, so that a client that lags still gets whole states.
func (r *reader) addRevision(events []*fanout.Event) bool {
	p, revision := &r.page, events[0].Revision
	p.position.Revision = revision - 1
	size := 0
	for _, e := range events {
		size += entryBytes(e.Key, e.Value)
		if r.prev {
			size += entryBytes(e.Key, e.PrevValue)
		}
	}
	if !p.fits(size) {
		return false
	}
	p.hasChanges, p.newestChange = true, events[0].Time
	slices.SortFunc(events, func(a, b *fanout.Event) int { return strings.Compare(a.Key, b.Key) })
	step := 0
	if revision == r.from.Revision+1 {
		step = r.from.Steps
	}
	for ; step < 2*len(events); step++ {
		e, fitted := events[step/2], true
		if step%2 == 1 {
			fitted = p.add(protocol.ChangeOf(*e))
		} else if r.prev {
			fitted = p.addPrevious(e)
		}
		if !fitted {
			p.position.Steps = step
			return false
		}
	}
	p.position.Revision = revision
	return true
}

// addValues continues the listing, which the caller has brought to the revision of state.
func (r *reader) addValues(state State) error {
	complete := true
	err := r.visitValues(state, r.page.position.After, func(c protocol.Change) bool {
		complete = r.page.addValue(c)
		return complete
	})
	if complete {
		r.page.position.After = ""
	}
	return err
}

// makeRoom rewrites a page in which the changes have left no room for the value after the key last. If
// a key is busy, every page would be like that. So about every second one lists values at the client's
// own revision instead, and leaves the changes to the next.
//
// Nothing in a position tells whose turn it is. A hash decides, because a count of revisions could stay
// in step with a client. Values alone would not do, or the client's revision could leave the ring.
func (r *reader) makeRoom(state State, last string) error {
	if r.from.Steps == 0 && protocol.KeyChecksum(fmt.Sprint(last, state.Revision))&2 == 0 {
		r.page.restart(r.from.Revision, last)
		if err := r.addEarlierValues(state); len(r.page.data) > 0 || err != nil && !isGone(err) {
			return err
		}
	}
	// If the next value is busy itself, the only version that a later page can find is one that was put at
	// exactly the client's revision.
	through := state.Revision
	err := r.visitValues(state, last, func(c protocol.Change) bool {
		if c.Revision > r.from.Revision {
			through = c.Revision
		}
		return false
	})
	if err == nil {
		r.page.restart(r.from.Revision, last)
		_, err = r.addChanges(through)
	}
	return err
}

// addEarlierValues continues the listing at the page's revision, which is before that of state. It stops
// at the first key whose value at that time it does not know.
func (r *reader) addEarlierValues(state State) error {
	at := r.page.position
	puts := make(map[string]*fanout.Event) // of that revision
	replaced := ""                         // the first key that existed then, and has changed since
	err := r.store.Replay(r.filter, max(at.Revision, 1)-1, state.Revision, r.pause, func(e *fanout.Event) error {
		switch existed := e.Op != fanout.Put || e.PrevValue != nil || e.PrevPurged; {
		case e.Key <= at.After:
		case e.Revision == at.Revision && e.Op == fanout.Put:
			puts[e.Key] = e
		case e.Revision > at.Revision && existed && e.PrevRevision <= at.Revision && (replaced == "" || e.Key < replaced):
			replaced = e.Key
		}
		return nil
	})
	if err != nil {
		return err
	}
	return r.visitValues(state, at.After, func(c protocol.Change) bool {
		if put := puts[c.Key]; put != nil && c.Revision > at.Revision {
			c = protocol.ChangeOf(*put)
			r.page.hasChanges = true // it may have been purged since
		}
		return c.Revision <= at.Revision && (replaced == "" || c.Key <= replaced) && r.page.addValue(c)
	})
}

// visitValues visits the entries after a key, until visit returns false.
func (r *reader) visitValues(state State, after string, visit func(protocol.Change) bool) error {
	next := state.After(after)
	for c, ok := next(); ok; c, ok = next() {
		if c.Key == "" {
			if err := r.pause(); err != nil {
				return err
			}
		} else if c.Key > after && !visit(c) {
			break
		}
	}
	return nil
}
