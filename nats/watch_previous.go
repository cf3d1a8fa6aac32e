package nats

import (
	"slices"

	"github.com/watchcast/watchcast/fanout"
)

const (
	maxPreviousBytes = 1 << 20
	previousOverhead = 100 // the approximate memory of an entry, apart from its key and value
)

// previousValues remembers the last changes that a watch with [WatchOptions.Prev] has delivered.
// Events do not carry previous values, so each one that it knows saves a request. Watch.mu guards it.
type previousValues struct {
	byKey map[string]previousValue
	bytes int
}

type previousValue struct {
	revision uint64
	value    []byte // nil if the key was deleted
}

// knows reports whether the previous values of all events are known. A delete may be a purge, which
// only a node can tell.
func (p *previousValues) knows(events []*fanout.Event) bool {
	return !slices.ContainsFunc(events, func(e *fanout.Event) bool {
		return e.Op == fanout.Delete || e.PrevRevision != p.byKey[e.Key].revision
	})
}

// complete returns known events with their previous values, as copies, because watches share them.
func (p *previousValues) complete(events []*fanout.Event) []*fanout.Event {
	completed := make([]*fanout.Event, len(events))
	for i, e := range events {
		completed[i] = new(*e)
		completed[i].PrevValue = p.byKey[e.Key].value
	}
	return completed
}

// record remembers delivered events. When they no longer fit, it starts over.
func (p *previousValues) record(events []*fanout.Event) {
	for _, e := range events {
		if old, ok := p.byKey[e.Key]; ok {
			p.bytes -= previousOverhead + len(e.Key) + len(old.value)
			delete(p.byKey, e.Key)
		}
		size := previousOverhead + len(e.Key) + len(e.Value)
		if size > maxPreviousBytes {
			continue
		}
		if p.byKey == nil || p.bytes+size > maxPreviousBytes {
			*p = previousValues{byKey: make(map[string]previousValue)}
		}
		last := previousValue{revision: e.Revision}
		if e.Op == fanout.Put {
			last.value = append([]byte{}, e.Value...) // the original can keep a whole message in memory
		}
		p.byKey[e.Key] = last
		p.bytes += size
	}
}
