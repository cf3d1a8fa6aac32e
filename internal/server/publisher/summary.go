package publisher

import (
	"sync/atomic"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/keysummary"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// changeLog remembers when the keys behind each bit of a [protocol.Summary] last changed. It
// records every event that the publisher reads, with or without a subscriber, before that event
// counts as published. One goroutine at a time records, and any may read.
type changeLog struct {
	newest    [keysummary.Bits]atomic.Uint64
	knownFrom atomic.Uint64 // changes up to this revision may be missing from newest
}

func (l *changeLog) record(e *fanout.Event) {
	if e.Control() {
		raise(&l.knownFrom, e.Revision)
		return
	}
	for position := range keysummary.Positions(fanout.SubjectForm(e.Key)) {
		raise(&l.newest[position], e.Revision)
	}
}

// raise never lowers a revision, because a new session reads some events again.
func raise(at *atomic.Uint64, revision uint64) {
	if revision > at.Load() {
		at.Store(revision)
	}
}

// summary returns the summary of the changes above a revision and up to published, or nil if that
// range is empty or its changes are not all known. It may include later changes.
func (l *changeLog) summary(after, published uint64) *protocol.Summary {
	if published <= after || l.knownFrom.Load() > after {
		return nil
	}
	return &protocol.Summary{After: after, Bits: keysummary.Bitmap(func(position int) bool { return l.newest[position].Load() > after })}
}
