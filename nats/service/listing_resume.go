package service

import (
	"errors"
	"net/url"
	"slices"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

var errEnough = errors.New("nats: the client needs no more entries")

// keptState is the state of an interrupted list.
type keptState struct {
	Listing
	end *time.Timer // calls drop
}

// keep keeps the state of an interrupted list for [protocol.ListingTime], so that the list can
// be resumed.
func (l *listings) keep(state Listing) {
	if state.After == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	left := &keptState{Listing: state}
	left.end = time.AfterFunc(protocol.ListingTime, func() { l.drop(left) })
	if l.kept = append(l.kept, left); len(l.kept) > MaxListings {
		l.kept[0].end.Stop()
		l.kept = slices.Delete(l.kept, 0, 1)
	}
}

func (l *listings) drop(left *keptState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.kept = slices.DeleteFunc(l.kept, func(other *keptState) bool { return other == left })
}

// dropKept drops the states of all interrupted lists.
func (l *listings) dropKept() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, left := range l.kept {
		left.end.Stop()
	}
	l.kept = nil
}

// resume returns the rest of an interrupted list: from the same state if that is still there,
// otherwise from the current one.
func (l *listings) resume(b Lister, q *listingRequest) (Listing, error) {
	state := l.keptAt(q.at)
	if state.After == nil {
		var err error
		if state, err = b.List(q.filter); err != nil {
			return Listing{}, err
		}
	}
	if state.After == nil {
		return Listing{}, &protocol.Error{Code: protocol.CodeBadRequest, Description: "this list cannot be resumed; omit " + protocol.HeaderAfter}
	}
	state.Next = state.After(q.filter, q.after)
	return state, nil
}

// keptAt returns the state at a revision if an open or interrupted list still has it, or else a
// zero Listing.
func (l *listings) keptAt(revision uint64) Listing {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, reply := range l.open {
		if reply.state.Revision == revision && reply.state.After != nil && !reply.state.heldTooLong() {
			return reply.state
		}
	}
	for _, left := range l.kept {
		if left.Revision == revision && !left.heldTooLong() {
			return left.Listing
		}
	}
	return Listing{}
}

// resumePoint returns the last key that the client has received and the revision of the
// interrupted list. Without the headers for that it returns an empty key.
func (h headers) resumePoint() (after string, at uint64, err error) {
	err = h.read(protocol.HeaderAfter, "percent-encoded key, the last one you received", func(value string) bool {
		var err error
		after, err = url.PathUnescape(value)
		return err == nil && fanout.CheckKey(after) == nil
	})
	if err != nil {
		return "", 0, err
	}
	revision, err := h.revision(protocol.HeaderAt, "that of the list you are resuming")
	if revision != nil {
		at = *revision
	}
	if err == nil && revision != nil && after == "" {
		err = &protocol.Error{Code: protocol.CodeBadRequest, Description: "" + protocol.HeaderAt + " is set without " + protocol.HeaderAfter + "; set both or neither"}
	}
	return after, at, err
}
