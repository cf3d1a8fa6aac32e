package deploy

import (
	"cmp"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/cmd/internal/planner"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// keySet is sorted, because a fleet can have a pattern for each host.
type keySet []formedKey

type formedKey struct {
	key  string
	form form.Form
}

func treeKeys(t *tree) (s keySet) {
	for key, e := range t.entries {
		s = append(s, formedKey{key, e.Form})
	}
	return s.sorted()
}

func (s keySet) sorted() keySet {
	slices.SortFunc(s, func(a, b formedKey) int { return cmp.Compare(a.key, b.key) })
	return s
}

// changedKeys returns the keys of some of a plan's changes.
func changedKeys(plan *planner.Plan, selects func(planner.Change) bool) (s keySet) {
	for _, c := range plan.Changes {
		if selects(c) {
			s = append(s, formedKey{c.Key, formOf(c)})
		}
	}
	return s
}

// formOf returns the form that a change writes or deletes.
func formOf(c planner.Change) form.Form {
	if c.Delete {
		return c.OldForm
	}
	return c.NewForm()
}

// has reports whether the consumers of a pattern get any of the keys.
func (s keySet) has(pattern string) bool {
	filter, err := fanout.PatternFilter(pattern)
	if err != nil { // in a record that somebody has edited
		return false
	}
	prefix := filter.Prefix()
	i, _ := slices.BinarySearchFunc(s, prefix, func(k formedKey, prefix string) int { return cmp.Compare(k.key, prefix) })
	for ; i < len(s) && strings.HasPrefix(s[i].key, prefix); i++ {
		if filter.Match(s[i].key) && !keyfile.IsNeighborsFile(pattern, s[i].key, s[i].form) {
			return true
		}
	}
	return false
}

func isUnder(key, prefix string) bool {
	return len(key) > len(prefix) && key[len(prefix)] == '.' && strings.HasPrefix(key, prefix)
}
