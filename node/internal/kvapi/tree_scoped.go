package kvapi

import (
	"iter"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
)

// This file builds the tree for a user who may list only some scopes. A scope is a key and all keys under it. The
// scopes are in subject form and sorted, and none contains another.

// browseOnly adds the branches directly under the prefix that lead to the scopes, and counts only the keys in them.
// Scopes come from a user's permissions, so they are few, and there is no next page.
func (p *treePage) browseOnly(all fsm.Outline, q treeQuery, scopes []string) {
	if q.start != "" {
		return
	}
	depth := strings.Count(patternOf(q.prefix), ".") + 1
	for _, scope := range scopes {
		key, _ := fanout.ParseSubjectForm(scope)
		tokens, keys := strings.Split(scope, "."), all.Len(key+".")
		switch own := entryOf(all, key); {
		case own == nil:
		case len(tokens) == depth:
			p.Entries = append(p.Entries, branchOf(own))
		default:
			keys++
		}
		match := strings.Join(tokens[:depth], ".") + ".>"
		if last := len(p.Entries) - 1; last >= 0 && p.Entries[last].Match == match {
			p.Entries[last].Keys += keys
		} else if keys > 0 {
			p.Entries = append(p.Entries, branch{Match: match, Keys: keys})
		}
	}
}

// countIn returns the number of keys in the scopes.
func countIn(all fsm.Outline, scopes []string) (keys int) {
	for _, scope := range scopes {
		key, _ := fanout.ParseSubjectForm(scope)
		if keys += all.Len(key + "."); entryOf(all, key) != nil {
			keys++
		}
	}
	return keys
}

// entriesIn yields the entries in the scopes in key order, starting at the key start.
func entriesIn(all fsm.Outline, scopes []string, start string) iter.Seq[*fsm.Entry] {
	// A scope is two ranges, with other keys between them: "a" sorts before "a-b", and "a.b" after it.
	var ranges []string
	for _, scope := range scopes {
		key, _ := fanout.ParseSubjectForm(scope)
		ranges = append(ranges, key, key+".")
	}
	slices.Sort(ranges)
	return func(yield func(*fsm.Entry) bool) {
		for _, from := range ranges {
			if !strings.HasSuffix(from, ".") {
				if e := entryOf(all, from); e != nil && from >= start && !yield(e) {
					return
				}
				continue
			}
			for e := range all.Entries(from, start) {
				if !yield(e) {
					return
				}
			}
		}
	}
}

// entryOf returns the entry of a key, or nil.
func entryOf(all fsm.Outline, key string) *fsm.Entry {
	for e := range all.Entries("", key) {
		if e.Key == key {
			return e
		}
		break
	}
	return nil
}
