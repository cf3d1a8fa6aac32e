package fsm

import (
	"fmt"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// store is the state that the commands in the log produce. The caller must lock it.
type store struct {
	revision   uint64        // of the last command
	time       time.Duration // highest time of all stamps
	cluster    Cluster       // zero before Init
	format     int           // see [LatestFormat]
	entries    entries
	deadlines  deadlines // of the entries with a time to live
	tombstones tombstones
	requests   requests
	history    history

	// floor is the lowest revision since which all changes are known: the revision of the last
	// delete that was forgotten, or of the last backup that was restored.
	floor uint64
}

// limits says how much a store remembers. Only tests use other values than kept.
type limits struct{ tombstones, requests int }

var kept = limits{keptTombstones, keptRequests}

func newStore(keep limits) *store {
	return &store{
		format:     FirstFormat,
		deadlines:  newDeadlines(),
		tombstones: newTombstones(keep.tombstones),
		requests:   newRequests(keep.requests),
	}
}

func (s *store) initialized() bool { return s.cluster.ID != "" }

// moment is the position in the log at which a change is made, and who made it.
type moment struct {
	revision uint64
	time     time.Time
	author   authorRef
}

// allows returns an error if the present state does not allow the operation.
func (s *store) allows(c *Command) error {
	if c.Op == CommandPut && c.IfRevision == nil {
		return nil // no need to look up the key
	}
	old := s.entries.Get(c.Key)
	purgesVersions := c.Purge && s.history.trails.Get(c.Key).versions != nil
	if (c.Op == CommandDelete || c.Op == CommandRenew) && old == nil && !purgesVersions {
		return &NotFoundError{Key: c.Key}
	}
	return c.check(old)
}

// change carries out an operation that allows has accepted. It appends its event, if it has one, to events.
func (s *store) change(c *Command, events []*fanout.Event, at moment) []*fanout.Event {
	switch c.Op {
	case CommandPut:
		return append(events, s.put(c, at))
	case CommandDelete:
		if !c.Purge || s.entries.Get(c.Key) != nil {
			events = append(events, s.remove(fanout.Delete, c.Key, at))
		}
		if c.Purge {
			s.history.purge(c.Key, at)
		}
	case CommandRenew:
		s.renew(c, at)
	case CommandCheck: // its condition was all
	default:
		panic(fmt.Sprintf("fsm: operation %d on a key is not implemented", c.Op)) // or replicas would go on without the change
	}
	return events
}

// renew sets the time to live of a key anew. Others may be reading the entry, so it is replaced.
func (s *store) renew(c *Command, at moment) {
	old := s.entries.Get(c.Key)
	s.history.recordEnd(old, VersionTTL, at)
	e := new(*old)
	before := e.Expires
	e.Expires = s.time + c.TTL
	s.entries.set(e)
	s.deadlines.move(e.Key, before, e.Expires)
}

// put sets a key. It copies the value.
func (s *store) put(c *Command, at moment) *fanout.Event {
	// The copy has no spare capacity. Otherwise receivers that append to the shared value would all
	// write into it.
	value := make([]byte, len(c.Value))
	copy(value, c.Value)
	entry := &Entry{Key: c.Key, Value: value, Revision: at.revision, Time: at.time, author: at.author}
	if c.TTL != 0 {
		entry.Expires = s.time + c.TTL
	}
	var expired time.Duration // deadline of the old entry
	old := s.entries.set(entry)
	s.history.recordPut(old, entry)
	e := &fanout.Event{Op: fanout.Put, Key: entry.Key, Value: value, Revision: at.revision, Time: at.time}
	if old != nil {
		e.PrevValue, e.PrevRevision, expired = old.Value, old.Revision, old.Expires
	} else {
		e.PrevRevision = s.tombstones.take(c.Key)
	}
	s.deadlines.move(e.Key, expired, entry.Expires)
	return e
}

// remove removes an existing key. op is the kind of the event.
func (s *store) remove(op fanout.Op, key string, at moment) *fanout.Event {
	old := s.entries.Delete(key)
	s.history.recordEnd(old, VersionDelete, at)
	e := &fanout.Event{
		Op: op, Key: old.Key, PrevValue: old.Value,
		Revision: at.revision, PrevRevision: old.Revision, Time: at.time,
	}
	s.deadlines.move(e.Key, old.Expires, 0)
	s.floor = max(s.floor, s.tombstones.add(tombstone{key: e.Key, op: op, revision: at.revision, time: at.time}))
	return e
}

// expire removes the keys whose deadline has passed, MaxBatch at most, and appends their events to
// events.
func (s *store) expire(events []*fanout.Event, at moment) []*fanout.Event {
	before := len(events)
	for _, key := range s.deadlines.due(s.time, MaxBatch) {
		events = append(events, s.remove(fanout.Expire, key, at))
	}
	numberBatch(events[before:])
	return events
}

// check compares the command's condition with the present entry of the key, which is nil if the key
// does not exist.
func (c *Command) check(old *Entry) error {
	var have uint64
	if old != nil {
		have = old.Revision
	}
	if c.IfRevision != nil && *c.IfRevision != have {
		return &ConflictError{Key: c.Key, Revision: have}
	}
	return nil
}
