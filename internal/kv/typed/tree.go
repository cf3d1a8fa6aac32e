package typed

import (
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Entry is a key with its value.
type Entry struct {
	Key   string
	Value []byte
	form.Form
	Layer int // a higher one overrides a lower one
}

// Member is a name in a nested document, with either a value or members of its own.
type Member struct {
	Name    string
	Index   int // of the entry that holds the value, or -1 for a map
	Members []Member
}

// Tree returns distinct keys as a nested document. Names are in the order of their first keys.
//
//   - A key's spelling divides it into names. A key without one joins the longest name that the
//     spelling of a sibling has established, and otherwise each dot starts a level.
//   - Keys under null or {} replace it.
//   - A value replaces the map of an earlier layer, and a map replaces its value. A blank and {}
//     replace no map.
//   - If a key is still both a value and a map, the keys under it get flat names beside it.
func (r Rule) Tree(entries []Entry) []Member {
	items := make([]item, len(entries))
	for i := range entries {
		items[i] = item{Entry: &entries[i], index: i, rest: entries[i].Key}
	}
	return r.members(items)
}

func (r Rule) members(items []item) []Member {
	if !slices.ContainsFunc(items, func(it item) bool { return strings.ContainsAny(it.rest, ".%") }) {
		members := make([]Member, len(items)) // no names can meet, which saves indexing a large map
		for i, it := range items {
			members[i] = Member{Name: it.rest, Index: it.index}
		}
		return members
	}
	branches := r.flatBranches(items)
	members := make([]Member, len(branches))
	for i, b := range branches {
		if b.own != nil {
			members[i] = Member{Name: b.name, Index: b.own.index}
		} else {
			members[i] = Member{Name: b.name, Index: -1, Members: r.members(b.under)}
		}
	}
	return members
}

// item is an entry on its way down a tree.
type item struct {
	*Entry
	index int
	rest  string // the end of the key, relative to the current map
	flat  bool   // all of rest is one name
}

// overrides reports whether it wins over another item that has the same names.
func (it *item) overrides(other *item) bool {
	if it.IsBlank() != other.IsBlank() {
		return other.IsBlank()
	}
	if it.Layer != other.Layer {
		return it.Layer > other.Layer
	}
	return it.Spelling != 0 && other.Spelling == 0
}

// branch is the keys at and under one name.
type branch struct {
	name  string
	own   *item // nil if the name has no value
	under []item
}

// group sorts items into branches. end returns the length of an item's next name.
func (r Rule) group(items []item, end func(*item) int) (branches []branch) {
	positions := make(map[string]int)
	for i := range items {
		it := &items[i]
		n := end(it)
		name := r.FlatName(it.rest[:n], it.Spelling)
		at, known := positions[name]
		if !known {
			at, positions[name] = len(branches), len(branches)
			branches = append(branches, branch{name: name})
		}
		if b := &branches[at]; n < len(it.rest) {
			b.under = append(b.under, item{Entry: it.Entry, index: it.index, rest: it.rest[n+1:]})
		} else if b.own == nil || it.overrides(b.own) {
			b.own = it
		}
	}
	return branches
}

// branches returns the members of a map, as the spellings of its keys name them.
func (r Rule) branches(items []item) []branch {
	established := make(map[string]bool)
	for _, it := range items {
		if name := it.rest[:nameEnd(it.rest, it.Spelling)]; strings.Contains(name, ".") {
			established[name] = true
		}
	}
	return r.group(items, func(it *item) int {
		if it.flat {
			return len(it.rest)
		}
		if it.Spelling == 0 && len(established) > 0 {
			for end := len(it.rest); end > 0; end = strings.LastIndexByte(it.rest[:end], '.') {
				if established[it.rest[:end]] {
					return end
				}
			}
		}
		return nameEnd(it.rest, it.Spelling)
	})
}

// flatBranches is like branches, but each result is settled, and is either a value or a map.
func (r Rule) flatBranches(items []item) []branch {
	for {
		branches := r.branches(items)
		flat := make(map[*Entry]bool)
		for i := range branches {
			b := &branches[i]
			if r.settle(b); b.own != nil {
				for _, it := range b.under {
					flat[it.Entry] = true
				}
			}
		}
		if len(flat) == 0 {
			return branches
		}
		items = slices.Clone(items) // a flat name may in turn be that of a map, hence the loop
		for i := range items {
			items[i].flat = items[i].flat || flat[items[i].Entry]
		}
	}
}

// settle removes the value of a branch or the keys under it, where one replaces the other.
func (r Rule) settle(b *branch) {
	if b.own == nil || len(b.under) == 0 {
		return
	}
	v, layer := r.Read(b.own.Value, b.own.Type), b.own.Layer
	if !v.IsPlaceholder() || b.own.IsNull(b.own.Value) && !b.own.IsBlank() {
		b.under = slices.DeleteFunc(slices.Clone(b.under), func(it item) bool { return it.Layer < layer })
	}
	// Later keys only add to a map that is stored in one key.
	replaced := v.Kind != Map && !slices.ContainsFunc(b.under, func(it item) bool { return it.Layer == layer })
	if len(b.under) > 0 && (replaced || v.IsPlaceholder()) {
		b.own = nil
	}
}
