package deploy

import (
	"cmp"
	"maps"
	"slices"

	"github.com/watchcast/watchcast/cmd/internal/rollout"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// audiences are what a record knows about the consumers, by the prefix under which they report. An
// expired report leaves only its key, so their patterns could not be found later.
type audiences map[string]*audience

type audience struct {
	// Patterns says whether each has a change that is not confirmed. One for which the tree has no keys
	// stays only until it is, because a host that was away keeps its last files.
	Patterns map[string]bool `json:"patterns,omitempty"`
	// Expired is the revision up to which earlier deploys have dealt with expired reports.
	Expired uint64 `json:"expired,omitempty"`
	// Gone lists the reports, with their revisions, that were dealt with although they expired after
	// that, or have not yet.
	Gone map[string]uint64 `json:"gone,omitempty"`
}

// unknownPattern stands for the patterns of an audience whose reports had all expired before a deploy
// could read one. No consumer has it, because it would match its own report.
const unknownPattern = ">"

// effect is what a deploy does to the keys.
type effect struct {
	root          string
	tree, changed keySet
	isRerun       bool // it changes nothing itself
	interrupted   bool // an earlier deploy is unconfirmed, and may not have seen all patterns
}

// keeping returns a copy with some of the patterns.
func (all audiences) keeping(keep func(pattern string) bool) audiences {
	next := make(audiences, len(all))
	for prefix, a := range all {
		next[prefix] = &audience{Patterns: make(map[string]bool, len(a.Patterns)), Expired: a.Expired, Gone: a.Gone}
		for pattern, unconfirmed := range a.Patterns {
			if keep(pattern) {
				next[prefix].Patterns[pattern] = unconfirmed
			}
		}
	}
	return next
}

// maxEmptied limits the patterns without keys that a record lists, because their consumers may never
// return.
const maxEmptied = 1000

// after returns the audiences once a deploy is written.
func (all audiences) after(e effect) audiences {
	next := all.keeping(anyPattern)
	for _, a := range next {
		emptied := 0
		for pattern, unconfirmed := range a.Patterns {
			a.Patterns[pattern] = unconfirmed || e.changed.has(pattern)
			if !e.tree.has(pattern) {
				emptied++
				if !a.Patterns[pattern] || emptied > maxEmptied {
					delete(a.Patterns, pattern)
				}
			}
		}
	}
	return next
}

// afterRollback returns the audiences once a deploy is undone. Its change stays unconfirmed for the
// patterns that had a live consumer, which may not have survived it.
func (all audiences) afterRollback(deployed audiences, reports []rollout.Report) audiences {
	isRead := make(map[string]bool)
	for _, r := range reports {
		for _, pattern := range r.Patterns {
			isRead[pattern] = isRead[pattern] || r.State != rollout.Gone
		}
	}
	next := deployed.keeping(anyPattern)
	for prefix, a := range next {
		for pattern, unconfirmed := range a.Patterns {
			a.Patterns[pattern] = unconfirmed && isRead[pattern]
		}
		for pattern, unconfirmed := range cmp.Or(all[prefix], &audience{}).Patterns {
			a.Patterns[pattern] = a.Patterns[pattern] || unconfirmed
		}
	}
	return next
}

// note adds the patterns that are new in the reports under some prefixes.
func (all audiences) note(prefixes []string, reports []rollout.Report, e effect) {
	for _, prefix := range prefixes {
		for _, r := range reports {
			if !isUnder(r.Key, prefix) || r.State == rollout.Gone && !all.isNews(r) {
				continue
			}
			if all[prefix] == nil {
				all[prefix] = &audience{Patterns: map[string]bool{unknownPattern: len(e.changed) > 0}}
			}
			known := all[prefix].Patterns
			if !r.Expired {
				delete(known, unknownPattern)
			}
			for _, pattern := range r.Patterns {
				if _, listed := known[pattern]; !listed && (e.tree.has(pattern) || e.changed.has(pattern)) {
					known[pattern] = e.interrupted || e.changed.has(pattern)
				}
			}
		}
	}
}

// isNews reports whether no earlier deploy has dealt with a consumer that is gone.
func (all audiences) isNews(r rollout.Report) bool {
	for prefix, a := range all {
		if named := a.Gone[r.Key]; named == r.Revision || r.Expired && isUnder(r.Key, prefix) && (named != 0 || r.Revision <= a.Expired) {
			return false
		}
	}
	return true
}

// covers reports whether a deploy that follows some prefixes sees all reports under another.
func covers(prefixes []string, other string) bool {
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return other == prefix || isUnder(other, prefix) })
}

// silent returns the first of the prefixes that is probably a typo, or "".
func (all audiences) silent(prefixes []string, reports []rollout.Report) string {
	for _, prefix := range prefixes {
		isListed := slices.ContainsFunc(slices.Collect(maps.Keys(all)), func(listed string) bool { return covers([]string{prefix}, listed) })
		if !isListed && !slices.ContainsFunc(reports, func(r rollout.Report) bool { return isUnder(r.Key, prefix) }) {
			return prefix
		}
	}
	return ""
}

// verdict says what stands between a deploy and exit code 0.
type verdict struct {
	awaited  map[string]bool // the reports that must be current
	deserted []string        // the patterns with an unconfirmed change and no live consumer, sorted
	gone     []string        // the names of the consumers that are gone, unless a deploy has named them; sorted
	next     audiences       // for the record, if the deploy ends now
}

// judge is the second rule: exit code 0 means that every known consumer of a deploy's keys is current.
// Its keys are those with an unconfirmed change or, if it changes nothing, all of them.
func (all audiences) judge(prefixes []string, reports []rollout.Report, e effect, expectMet bool) verdict {
	v := verdict{awaited: make(map[string]bool), next: all.keeping(anyPattern)}
	gone, root := make(map[string]string), fanout.SubjectForm(e.root)
	for prefix, a := range all {
		if !covers(prefixes, prefix) {
			continue
		}
		next := v.next[prefix]
		next.Gone = make(map[string]uint64)
		matters := func(pattern string) bool {
			return a.Patterns[pattern] || e.changed.has(pattern) || e.isRerun && protocol.CanMatchUnder(pattern, root)
		}
		isCurrent := make(map[string]bool) // by pattern: all its live consumers are
		for _, r := range reports {
			switch {
			case !isUnder(r.Key, prefix), r.State == rollout.Starting:
			case r.State != rollout.Gone:
				v.awaited[r.Key] = v.awaited[r.Key] || slices.ContainsFunc(r.Patterns, matters)
				for _, pattern := range r.Patterns {
					sofar, seen := isCurrent[pattern]
					isCurrent[pattern] = r.State == rollout.Current && (sofar || !seen)
				}
			case !all.isNews(r):
				next.Gone[r.Key] = r.Revision
			case r.Expired, slices.ContainsFunc(r.Patterns, matters):
				if !r.Expired {
					next.Gone[r.Key] = r.Revision
				}
				if !expectMet {
					gone[r.Key], v.awaited[r.Key] = r.Name, !r.Expired // a supervisor may be about to restart it
				}
			}
		}
		for pattern, unconfirmed := range a.Patterns {
			if confirmed, isRead := isCurrent[pattern]; confirmed {
				next.Patterns[pattern] = false
			} else if !isRead && unconfirmed && e.tree.has(pattern) {
				v.deserted = append(v.deserted, pattern)
			}
		}
	}
	slices.Sort(v.deserted)
	v.deserted, v.gone = slices.Compact(v.deserted), slices.Compact(slices.Sorted(maps.Values(gone)))
	return v
}

// passOver notes that a deploy has dealt with the reports that had expired before it.
func (all audiences) passOver(prefixes []string, reports []rollout.Report) {
	for prefix, a := range all {
		for _, r := range reports {
			if r.Expired && covers(prefixes, prefix) && isUnder(r.Key, prefix) {
				a.Expired = max(a.Expired, r.Revision)
			}
		}
	}
}

// awaits reports whether one of some patterns has an unconfirmed change under some prefixes.
func (all audiences) awaits(prefixes []string, selects func(pattern string) bool) bool {
	for prefix, a := range all {
		for pattern, unconfirmed := range a.Patterns {
			if unconfirmed && covers(prefixes, prefix) && selects(pattern) {
				return true
			}
		}
	}
	return false
}

// patterns returns those that the record lists under some prefixes.
func (all audiences) patterns(prefixes []string) (listed []string) {
	for prefix, a := range all {
		if covers(prefixes, prefix) {
			listed = slices.AppendSeq(listed, maps.Keys(a.Patterns))
		}
	}
	return listed
}

func anyPattern(string) bool { return true }
