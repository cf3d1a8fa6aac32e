// Package usage finds the largest and the busiest prefixes, for watchcast top and the warning about
// a full store. It scans the keys and the ring on demand, so that writes maintain no counters.
package usage

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/kv/keytree"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

const (
	pauseEvery = 8192        // keys
	recent     = time.Minute // how far back changes count, if the ring holds that many
)

// Scan reads one state of the store.
type Scan struct {
	Keys fsm.Outline
	// Pause is called every few thousand keys. An error ends the scan.
	Pause func() error
}

// child is a key or a prefix directly under another prefix.
type child struct {
	name     string
	isPrefix bool // a key can also end with a dot
}

// childOf returns the child of prefix that contains a key.
func childOf(prefix, key string) child {
	if end := keytree.TokenEnd(key[len(prefix):]); end >= 0 {
		return child{key[:len(prefix)+end+1], true}
	}
	return child{key, false}
}

// PatternOf returns the pattern that matches the keys with a prefix of whole tokens.
func PatternOf(prefix string) string {
	// Without a token after it, the dot at the end would be escaped.
	return strings.TrimSuffix(fanout.SubjectForm(prefix+"x"), "x") + ">"
}

type activity struct{ changes, written int64 }

type branch struct {
	child
	activity
	keys  int
	bytes int64
}

func (b branch) report(window time.Duration) census.Branch {
	match, seconds := fanout.SubjectForm(b.name), window.Seconds()
	if b.isPrefix {
		match = PatternOf(b.name)
	}
	return census.Branch{
		Match:   match,
		Keys:    b.keys,
		Bytes:   b.bytes,
		Changes: float64(b.changes) / seconds,
		Written: float64(b.written) / seconds,
	}
}

// The orders of branches, highest first.
func bySize(a, b branch) int    { return cmp.Compare(b.bytes, a.bytes) }
func byChanges(a, b branch) int { return cmp.Or(cmp.Compare(b.changes, a.changes), bySize(a, b)) }
func byWritten(a, b branch) int { return cmp.Or(cmp.Compare(b.written, a.written), bySize(a, b)) }

// ranking keeps only the first branches in an order, because a prefix can have millions of
// children.
type ranking struct {
	order func(a, b branch) int
	limit int
	first []branch
}

func (r *ranking) admits(b branch) bool {
	return len(r.first) < r.limit || r.order(b, r.first[r.limit-1]) < 0
}

func (r *ranking) add(b branch) {
	if r.admits(b) {
		r.first = append(r.first[:min(len(r.first), r.limit-1)], b)
		slices.SortStableFunc(r.first, r.order)
	}
}

// children visits each child of a prefix, with its keys and bytes.
func (s Scan) children(prefix string, visit func(branch)) error {
	var current branch // the keys of a child are adjacent
	seen := 0
	for e := range s.Keys.Entries(prefix, "") {
		if seen%pauseEvery == 0 {
			if err := s.Pause(); err != nil {
				return err
			}
		}
		seen++
		if c := childOf(prefix, e.Key); c != current.child {
			if current.keys > 0 {
				visit(current)
			}
			current = branch{child: c}
		}
		current.keys++
		current.bytes += s.Keys.Size(e)
	}
	if current.keys > 0 {
		visit(current)
	}
	return nil
}

// recentChanges counts the ring's changes per child of a prefix, and returns the time that they
// span. It does not pause, because a flood would overwrite the events in the meantime.
func (s Scan) recentChanges(prefix string, ring *fanout.Ring, now time.Time) (map[child]activity, time.Duration) {
	changed := make(map[child]activity)
	window := 100 * time.Millisecond // at least, so that the first change does not look like a flood
	cursor := ring.Cursor(0)
	defer cursor.Close()
	events := make([]*fanout.Event, 0, 256)
	for {
		events = cursor.Poll(events[:0])
		for _, e := range events {
			if e.Control() {
				continue
			}
			age := now.Sub(e.Time)
			window = max(window, min(age, recent))
			if age <= recent && len(e.Key) > len(prefix) && strings.HasPrefix(e.Key, prefix) {
				c := childOf(prefix, e.Key)
				changed[c] = activity{changed[c].changes + 1, changed[c].written + int64(len(e.Value))}
			}
		}
		if len(events) == 0 || cursor.Last() >= s.Keys.Revision {
			return changed, window
		}
	}
}

// Top returns the largest and the busiest children of a prefix, and the total of all.
func (s Scan) Top(prefix string, ring *fanout.Ring, now time.Time) (census.Usage, error) {
	const rows = census.ScreenRows
	changed, window := s.recentChanges(prefix, ring, now)
	rankings := []*ranking{{order: bySize, limit: rows}, {order: byChanges, limit: rows}, {order: byWritten, limit: rows}}
	total, children := branch{child: child{prefix, true}}, 0
	add := func(b branch) {
		b.activity = changed[b.child]
		delete(changed, b.child)
		children++
		total.keys += b.keys
		total.bytes += b.bytes
		total.changes += b.changes
		total.written += b.written
		for _, r := range rankings {
			r.add(b)
		}
	}
	if err := s.children(prefix, add); err != nil {
		return census.Usage{}, err
	}
	for c := range changed { // their keys are gone
		add(branch{child: c})
	}

	shown := []census.Branch{}
	for place := range min(children, rows) { // the rankings take turns
		for _, r := range rankings {
			if b := r.first[place].report(window); len(shown) < rows && !slices.Contains(shown, b) {
				shown = append(shown, b)
			}
		}
	}
	slices.SortStableFunc(shown, func(a, b census.Branch) int { return cmp.Compare(b.Bytes, a.Bytes) })
	return census.Usage{Seconds: window.Seconds(), Branches: shown, Omitted: children - len(shown), Total: total.report(window)}, nil
}

// Quotas returns the quotas of a prefix and of those under it, fullest first. It omits a quota
// around the prefix, which would reveal the size of other keys.
func Quotas(prefix string, all []sizes.Quota) (quotas []sizes.Quota) {
	start := strings.TrimSuffix(PatternOf(prefix), ">")
	for _, q := range all {
		if strings.HasPrefix(q.Prefix+".", start) {
			quotas = append(quotas, q)
		}
	}
	share := func(q sizes.Quota) float64 { return float64(q.Bytes) / float64(q.Limit) }
	slices.SortStableFunc(quotas, func(a, b sizes.Quota) int { return cmp.Compare(share(b), share(a)) })
	return quotas
}

// Largest lists the patterns that match the most bytes. It omits a prefix if a longer one holds
// nearly all of it, so it lists app.cache.> instead of app.>. The list is incomplete if Pause
// fails.
func (s Scan) Largest() string {
	const maxPatterns, maxTokens = 5, 4
	largest := ranking{order: bySize, limit: maxPatterns}
	var single branch // the keys that have a single token
	var descend func(prefix string, tokens int) int64
	descend = func(prefix string, tokens int) (largestChild int64) {
		_ = s.children(prefix, func(b branch) {
			if b.isPrefix {
				largestChild = max(largestChild, b.bytes)
				if largest.admits(b) && (tokens == maxTokens || descend(b.name, tokens+1) < b.bytes/10*9) {
					largest.add(b)
				}
			} else if prefix == "" {
				single.bytes += b.bytes
			}
		})
		return largestChild
	}
	descend("", 1)
	largest.add(single)
	var names []string
	for _, b := range largest.first {
		pattern := "*"
		if b.isPrefix {
			pattern = PatternOf(b.name)
		}
		if b.bytes > largest.first[0].bytes/100 {
			names = append(names, fmt.Sprintf("%s (%d bytes)", pattern, b.bytes))
		}
	}
	return strings.Join(names, ", ")
}
