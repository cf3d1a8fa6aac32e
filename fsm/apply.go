package fsm

import (
	"fmt"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
)

// Result is the outcome of one command. It is the Response of the future that raft.Apply returns, by value. A
// retry gets the Result of the original request.
type Result struct {
	// Revision is the log index of the command, even if the command failed.
	Revision uint64
	// PrevRevision is the revision of the key's previous change, which may be a delete. It is 0 if
	// none is remembered, if the command failed, or if it changed several keys.
	PrevRevision uint64
	// Err says why the command changed nothing. It is nil if the command was applied.
	Err error
}

// apply carries out a log entry of type LogCommand and appends the events of its changes to events.
func (s *store) apply(l *raft.Log, events []*fanout.Event) ([]*fanout.Event, Result) {
	s.revision = l.Index
	var c Command
	err := c.parse(l.Data)
	if err == nil {
		err = s.begin(&c, l)
	}
	if err != nil {
		return events, Result{Revision: l.Index, Err: err}
	}
	if c.RequestID != "" {
		if earlier, ok := s.requests.byID[c.RequestID]; ok {
			return events, earlier.resultFor(c, l.Index)
		}
	}
	before := len(events)
	events, err = s.command(&c, events, moment{l.Index, stamp(l.AppendedAt), c.Author.intern()})
	s.history.evict()
	r := Result{Revision: l.Index, Err: err}
	if len(events) == before+1 {
		r.PrevRevision = events[before].PrevRevision
	}
	if c.RequestID != "" && r.dependsOnState() {
		s.requests.add(&request{id: c.RequestID, sum: c.checksum(), time: s.time, Result: r})
	}
	return events, r
}

// begin checks what does not depend on the operation, and advances the time of the state to the
// command's stamp.
func (s *store) begin(c *Command, l *raft.Log) error {
	if c.Op != CommandInit && !s.initialized() {
		return ErrNotInitialized
	}
	if c.Stamp.Term == 0 {
		return nil
	}
	if c.Stamp.Term != l.Term {
		return fmt.Errorf("%w: the stamp has term %d, but the log entry has term %d; propose the command again", ErrStaleStamp, c.Stamp.Term, l.Term)
	}
	s.time = max(s.time, c.Stamp.Time)
	s.requests.expire(s.time)
	return nil
}

func (s *store) command(c *Command, events []*fanout.Event, at moment) ([]*fanout.Event, error) {
	switch c.Op {
	case CommandInit:
		if !s.initialized() {
			s.cluster = c.Cluster
			s.upgrade(c.Needs())
			s.history.limits = c.History
		}
		return events, nil
	case CommandExpire:
		return s.expire(events, at), nil
	case CommandUpgrade:
		s.upgrade(c.Format)
		return events, nil
	}
	if err := s.checkFormat(c); err != nil {
		return events, err
	}
	if c.Op == CommandHistory {
		s.history.setLimits(c.History, at.revision, &s.entries.tree)
		return events, nil
	}
	if err := c.checkOperation(s.cluster); err != nil {
		return events, err
	}
	if c.Op == CommandBatch {
		return s.batch(c.Batch, events, at)
	}
	if err := s.allows(c); err != nil {
		return events, err
	}
	return s.change(c, events, at), nil
}

// stamp reduces a time to what all replicas store: the leader's time has a monotonic clock and a
// time zone, a time from a snapshot has neither. The zero time stays zero; an entry has it if it
// came without a time.
func stamp(t time.Time) time.Time {
	if t.IsZero() {
		return time.Time{}
	}
	return time.Unix(0, t.UnixNano()).UTC()
}
