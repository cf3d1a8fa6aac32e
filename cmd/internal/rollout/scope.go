package rollout

import (
	"slices"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Change is what the consumers of a deploy have to apply.
type Change struct {
	// Keys maps each changed key to the revision that its consumers must reach.
	Keys map[string]uint64
	// Incidental holds those of the keys that only get their first rank, as all do after an upgrade.
	// That can reorder a consumer's files, but is no reason to wait for one that was not current before.
	Incidental map[string]bool
}

// scope limits a fleet's summary to the consumers that a deploy waits for. fleet.mu guards it.
type scope struct {
	change  Change
	effects map[string]effect // by pattern
	counts  func(verdict) bool
	// survey sees all verdicts before counts does. It returns how many processes must report, and
	// whether the deploy waits for one that has no report. It may be nil.
	survey func([]verdict) (expect int, unmet bool)
}

// effect is what a change means for the consumers of a pattern.
type effect struct {
	affected bool
	needed   bool // by more than [Change.Incidental]
	revision uint64
}

func newScope(change Change, counts func(verdict) bool) *scope {
	return &scope{change: change, effects: make(map[string]effect), counts: counts}
}

func (s *scope) effectOn(pattern string) effect {
	e, known := s.effects[pattern]
	if known {
		return e
	}
	filter, _ := fanout.PatternFilter(pattern) // ParseReport has checked it
	for key, revision := range s.change.Keys {
		if filter.Match(key) {
			e = effect{true, e.needed || !s.change.Incidental[key], max(e.revision, revision)}
		}
	}
	s.effects[pattern] = e
	return e
}

// neededRevision returns the earliest revision whose keys a current consumer of pattern may have.
// s may be nil.
func (s *scope) neededRevision(pattern string) uint64 {
	if s == nil {
		return 0
	}
	return s.effectOn(pattern).revision
}

func (s *scope) affects(c *consumer) bool {
	return slices.ContainsFunc(c.patterns, func(pattern string) bool { return s.effectOn(pattern).affected })
}

// concerns is like affects, but ignores incidental changes unless the consumer was current before.
func (s *scope) concerns(c *consumer, before status) bool {
	return before == current && s.affects(c) || slices.ContainsFunc(c.patterns, func(pattern string) bool { return s.effectOn(pattern).needed })
}

// narrow returns the verdicts that count, and how many of the expected processes must be among
// them, given the others that report.
func (s *scope) narrow(all []verdict) (counted []verdict, expect int, unmet bool) {
	if s.survey != nil {
		expect, unmet = s.survey(all)
	}
	others := make(map[process]bool)
	for _, v := range all {
		if s.counts(v) {
			counted = append(counted, v)
		} else if v.consumer.isAlive() {
			others[v.process()] = true
		}
	}
	for _, v := range counted {
		delete(others, v.process())
	}
	return counted, max(expect-len(others), 0), unmet
}

func (c *consumer) isAlive() bool { return c.invalid == nil && !c.hasEnded() }

func (c *consumer) hasEnded() bool { return c.expired || c.Exited }

// hidesPatterns reports whether a report does not show which keys its consumer reads. A pending one
// need not.
func (c *consumer) hidesPatterns() bool {
	return len(c.patterns) == 0 && (c.invalid != nil || c.State == protocol.ReportPending)
}
