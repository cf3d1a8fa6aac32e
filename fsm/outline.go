package fsm

import (
	"iter"

	"github.com/watchcast/watchcast/internal/kv/keytree"
)

// Outline is the keys at one revision, arranged as a tree by their tokens. Any goroutine may use
// it. It keeps the state of its revision in memory, and holds no lock.
type Outline struct {
	// Revision is the revision of the last command that the outline includes.
	Revision uint64

	keys ordered
}

// Branch is a single key, or all keys that begin with the same tokens.
type Branch struct {
	// Prefix is the common tokens with the dot after them. For a single key it is "".
	Prefix string
	// Keys is the number of keys.
	Keys int
	// Entry is the entry of a single key. Its value is shared with the store.
	Entry Entry
}

// Outline returns the current keys. Any goroutine may call it. It waits only for the batch that is
// being applied, whatever the number of keys.
func (f *FSM) Outline() Outline {
	f.lock() // locks for writing to copy; see Snapshot
	defer f.mu.Unlock()
	return Outline{f.store.revision, f.store.entries.copy()}
}

// Len returns the number of keys under a prefix, which is "" or that of a [Branch]. Its cost is
// nearly independent of that number.
func (o Outline) Len(prefix string) int {
	if prefix == "" {
		return o.keys.Len()
	}
	return o.keys.Rank(keytree.EndOf(prefix)) - o.keys.Rank(first(prefix))
}

// Branches yields the direct children of a prefix, which is "" or that of a [Branch], beginning at
// the key start, in the order of the first keys. Each branch takes a microsecond or so, whatever
// the number of its keys.
func (o Outline) Branches(prefix, start string) iter.Seq[Branch] {
	return func(yield func(Branch) bool) {
		for {
			e, ok := o.at(prefix, start)
			if !ok {
				return
			}
			b := Branch{Keys: 1, Entry: *e}
			if end := keytree.TokenEnd(e.Key[len(prefix):]); end >= 0 {
				b = Branch{Prefix: e.Key[:len(prefix)+end+1]}
				b.Keys = o.Len(b.Prefix)
			}
			start = b.End()
			if !yield(b) {
				return
			}
		}
	}
}

// Entries yields the entries under a prefix, which is "" or that of a [Branch], beginning at the
// key start, in key order. Their values are shared with the store.
func (o Outline) Entries(prefix, start string) iter.Seq[*Entry] {
	return func(yield func(*Entry) bool) {
		for _, e := range o.keys.All(prefix, max(start, first(prefix)), 0) {
			if !yield(e) {
				return
			}
		}
	}
}

// Size returns what one of the entries counts toward the quota.
func (Outline) Size(e *Entry) int64 { return e.charged() }

// at returns the first entry under a prefix, at or after the key start.
func (o Outline) at(prefix, start string) (*Entry, bool) {
	steps := endless
	return o.keys.From(prefix, max(start, first(prefix)), 0).Next(&steps)
}

// End returns the lowest possible key after those of the branch.
func (b Branch) End() string {
	if b.Prefix == "" {
		return b.Entry.Key + "\x00"
	}
	return keytree.EndOf(b.Prefix)
}

// first returns the lowest possible key under a prefix. The prefix itself does not qualify: in a
// key such as "a.", the dot belongs to the last token.
func first(prefix string) string {
	if prefix == "" {
		return ""
	}
	return prefix + "\x00"
}
