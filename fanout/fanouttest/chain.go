package fanouttest

import (
	"fmt"

	"github.com/watchcast/watchcast/fanout"
)

// Verdict is the result of [Chain.See].
type Verdict uint8

const (
	Fresh  Verdict = iota + 1 // the key's next change after the last one seen
	Repeat                    // a duplicate, or older than the last one seen; ignore it
	Gap                       // new, but changes before it were lost
)

// String returns "fresh", "repeat" or "gap".
func (v Verdict) String() string {
	switch v {
	case Fresh:
		return "fresh"
	case Repeat:
		return "repeat"
	case Gap:
		return "gap"
	}
	return fmt.Sprintf("verdict(%d)", uint8(v))
}

// Chain finds lost events by their PrevRevision. It is for subscribers that receive no
// [fanout.Lagged] events. They must receive all operations and must not conflate.
//
// For each key the chain knows a base: the revision of the last event seen of the key, or otherwise
// the revision at which the consumer read the state. An event at or below the base is a repeat.
// Events were lost if PrevRevision is above the base, or if it is 0 although the key existed.
//
// A loss shows only at the key's next event, so the loss of a key's last event does not show. There
// are two more cases that do not show. A key was created and deleted, both events were lost, and
// the writer has forgotten the delete when the key's next event comes. Or a key was deleted that
// the chain did not know to exist. Every other loss shows.
//
// The zero value begins at revision 0 without any key. One goroutine at a time may use a Chain.
type Chain struct {
	readRevision uint64
	links        map[string]link
}

// link is the last known state of a key.
type link struct {
	revision uint64
	exists   bool
}

// Stand tells the chain that the consumer has read the state at revision. state holds the keys that
// existed then. Events seen above revision remain known. A read that is older than the last one
// changes nothing.
func (c *Chain) Stand(revision uint64, state State) {
	if revision < c.readRevision {
		return
	}
	links := make(map[string]link)
	for key := range state {
		links[key] = link{revision: revision, exists: true}
	}
	for key, l := range c.links {
		if l.revision > revision {
			links[key] = l
		}
	}
	c.links = links
	c.readRevision = revision
}

// See takes the next event and returns what it shows. Control events are Fresh and change nothing:
// after a Lagged or Reset event the receiver must read the state again and call Stand. nil is
// Fresh, too.
func (c *Chain) See(e *fanout.Event) Verdict {
	if e == nil || e.Control() {
		return Fresh
	}
	was, seen := c.links[e.Key]
	base := c.readRevision
	if seen {
		base = was.revision
	}
	if e.Revision <= base {
		return Repeat
	}
	if c.links == nil {
		c.links = make(map[string]link)
	}
	c.links[e.Key] = link{revision: e.Revision, exists: e.Op == fanout.Put}
	if e.PrevRevision > base || was.exists && e.PrevRevision == 0 {
		return Gap
	}
	return Fresh
}
