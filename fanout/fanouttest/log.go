package fanouttest

import (
	"bytes"
	"sort"
	"sync"

	"github.com/watchcast/watchcast/fanout"
)

// Log records what was committed, in order. All receivers are compared with it. The writer reports
// each change to the log before it pushes the change to the ring. Any goroutine may use a Log.
//
// It begins without keys. If the writer begins with a state, report that by [Log.Replace] before
// the first watch.
type Log struct {
	mu    sync.Mutex
	view  view
	rules rules
}

// LogOption configures a [Log].
type LogOption func(*Log)

// Unchained is for a writer that does not set PrevRevision. Then PrevRevision and
// [Receiver.Chained] are not checked.
func Unchained() LogOption {
	return func(l *Log) { l.view.unchained = true }
}

// NewLog returns an empty log.
func NewLog(options ...LogOption) *Log {
	l := new(Log)
	for _, option := range options {
		option(l)
	}
	l.rules = newRules(l.view.unchained)
	return l
}

// Commit records changes before they are pushed. Revisions must increase, and the events of a batch must come
// consecutively, in one or several calls. The events are copied. Invalid ones are recorded as well, and
// [Log.Err] reports them.
func (l *Log) Commit(events ...*fanout.Event) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range events {
		if e == nil {
			l.rules.refuse("an event is nil")
			continue
		}
		e = copyOf(e)
		l.rules.change(e)
		l.view.changes = append(l.view.changes, e)
	}
}

// Replace records that the whole state was replaced by one at revision. Call it before
// [fanout.Ring.Reset].
func (l *Log) Replace(revision uint64, state State) {
	l.mu.Lock()
	defer l.mu.Unlock()
	state = state.clone()
	l.rules.replace(revision, state)
	l.view.changes = append(l.view.changes, &fanout.Event{Op: fanout.Reset, Revision: revision})
	l.view.states = append(l.view.states, state)
}

// Err returns an error that wraps [ErrHistory] if the recorded changes are invalid, and otherwise
// nil.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rules.check()
}

// Last returns the newest committed revision, or 0 if there is none.
func (l *Log) Last() uint64 {
	v := l.committed()
	if n := len(v.changes); n > 0 {
		return v.changes[n-1].Revision
	}
	return 0
}

// State returns the keys that filter matches, as they were at revision. Do not modify the values.
func (l *Log) State(revision uint64, filter fanout.Filter) State {
	p := player{view: l.committed(), filter: filter, state: make(State)}
	p.play(revision)
	return p.state
}

// committed returns everything committed so far. The result does not change, because a log only
// grows at its end.
func (l *Log) committed() view {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.view
}

// view is the content of a log at one moment.
type view struct {
	changes   []*fanout.Event // in order; a Reset where the state was replaced
	states    []State         // one for each Reset, in order
	unchained bool
}

// indexAfter returns the index of the first change above revision.
func (v view) indexAfter(revision uint64) int {
	return sort.Search(len(v.changes), func(i int) bool { return v.changes[i].Revision > revision })
}

// find returns the change of key at revision, or nil. A Reset has the empty key.
func (v view) find(revision uint64, key string) *fanout.Event {
	for i := v.indexAfter(max(revision, 1) - 1); i < len(v.changes) && v.changes[i].Revision == revision; i++ {
		if v.changes[i].Key == key {
			return v.changes[i]
		}
	}
	return nil
}

// lastOf returns the last change of key up to revision, or nil.
func (v view) lastOf(key string, revision uint64) *fanout.Event {
	for i := v.indexAfter(revision) - 1; i >= 0; i-- {
		if v.changes[i].Key == key {
			return v.changes[i]
		}
	}
	return nil
}

// any reports whether there is a change in from..to.
func (v view) any(from, to uint64) bool {
	i := v.indexAfter(max(from, 1) - 1)
	return i < len(v.changes) && v.changes[i].Revision <= to
}

// player applies the changes of a log in order, for some keys.
type player struct {
	view
	filter fanout.Filter
	state  State
	next   int // index of the next change
	resets int // number of Resets applied
}

// play applies the changes up to revision. It cannot go back.
func (p *player) play(revision uint64) {
	for ; p.next < len(p.changes) && p.changes[p.next].Revision <= revision; p.next++ {
		e := p.changes[p.next]
		switch {
		case e.Op == fanout.Reset:
			p.state = p.states[p.resets].restrict(p.filter)
			p.resets++
		case p.filter.Match(e.Key):
			p.state.apply(e)
		}
	}
}

// copyOf copies an event, so that the checks notice if a buffer is reused or a receiver modifies
// the event.
func copyOf(e *fanout.Event) *fanout.Event {
	return &fanout.Event{
		Key:          e.Key,
		Value:        bytes.Clone(e.Value),
		PrevValue:    bytes.Clone(e.PrevValue),
		Revision:     e.Revision,
		PrevRevision: e.PrevRevision,
		Time:         e.Time,
		Batch:        e.Batch,
		BatchSize:    e.BatchSize,
		Op:           e.Op,
	}
}
