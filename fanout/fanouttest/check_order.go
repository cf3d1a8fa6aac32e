package fanouttest

import "github.com/watchcast/watchcast/fanout"

// Ordered checks the order of events. Changes must come in revision order and above the start. A Lagged event
// must come after all events below its range and before those above. Reset and Progress must come after all
// events up to their revision. An initial state must end with a Progress event at the start. The error wraps
// [ErrOrder].
//
// With [AtLeastOnce] nothing is checked, because the receiver itself restores the order of each key by
// ignoring duplicates. With [Healing] duplicates are already removed, and the revisions of each key must
// grow.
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
			return h.breach(ErrOrder, i, "%s comes after revision %d", describe(e), through)
		}
		through, batch = max(through, at), number
	}
	return nil
}

// keysOrdered checks that the revisions of each key grow.
func (h *history) keysOrdered() error {
	last := make(map[string]uint64)
	for i, e := range h.events() {
		if e.Control() {
			continue
		}
		if e.Revision <= last[e.Key] {
			return h.breach(ErrOrder, i, "%s comes after revision %d of its key", describe(e), last[e.Key])
		}
		last[e.Key] = e.Revision
	}
	return nil
}

// initialOrdered checks that the initial state has only Puts and ends with Progress at the start.
func (h *history) initialOrdered() error {
	for i, e := range h.initials() {
		if e.Control() {
			return h.breach(ErrOrder, i, "%s is not allowed in the initial state", describe(e))
		}
	}
	if h.initial && h.initialReceived() {
		if end := h.records[h.body-1].event; end.Revision != h.start {
			return h.breach(ErrOrder, h.body-1, "the initial state ends with %s, want %d", describe(end), h.start)
		}
	}
	return nil
}
