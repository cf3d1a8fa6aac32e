package typed

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// Section is what sets one Go value: the keys at and under a name, or a part of the JSON in one key.
// It reads by the rule [Typed]. The zero Section is an empty root.
type Section struct {
	branch
	part    string                     // where it is inside the JSON of its key, such as [0].host; empty for keys
	ignored func(*Section, ForeignTag) // see Checked; each section passes it on to its members
}

// Set gives the root a value of its own.
func (s *Section) Set(e Entry) { s.own = &item{Entry: &e} }

// Add adds a stored key under the root. name is the end of the key, and may be empty.
func (s *Section) Add(e Entry, name string) { s.under = append(s.under, item{Entry: &e, rest: name}) }

// Key returns the stored key of s, or the prefix of the first key under it.
func (s *Section) Key() string {
	if s.own != nil {
		return s.own.Key
	}
	first := s.under[0]
	return strings.TrimSuffix(strings.TrimSuffix(first.Key, first.rest), ".")
}

// Part returns where s is inside the JSON value of its key, such as [0].host, or "" if s is a key
// or a prefix.
func (s *Section) Part() string { return s.part }

// Entries yields the keys at and under s.
func (s *Section) Entries(yield func(*Entry) bool) {
	if s.own != nil && !yield(s.own.Entry) {
		return
	}
	for _, it := range s.under {
		if !yield(it.Entry) {
			return
		}
	}
}

// describe names s in an error.
func (s *Section) describe() string {
	if s.part == "" {
		return fmt.Sprintf("key %q", s.Key())
	}
	return fmt.Sprintf("key %q at %s", s.Key(), s.part)
}

// value returns the value of s, which is a Map without data if s has only keys under it.
func (s *Section) value() Value {
	if s.own == nil {
		return Value{Kind: Map}
	}
	return Typed.Read(s.own.Value, s.own.Type)
}

// with returns s with another value.
func (s *Section) with(stored []byte, t form.Type) *Section {
	e := *s.own.Entry
	e.Value, e.Type = stored, t
	return &Section{branch{name: s.name, own: &item{Entry: &e}}, s.part, s.ignored}
}

// inside returns the section for a part of the JSON value of s.
func (s *Section) inside(name, step string, data []byte) *Section {
	inner := s.with(data, form.JSON)
	inner.name, inner.part = name, s.part+step
	return inner
}

// members returns the members of a map: the parts of its JSON value, or else the result of divide
// for the keys under it.
func (s *Section) members(divide func([]item) []branch) (members []*Section) {
	if s.own == nil {
		for _, b := range divide(s.under) {
			members = append(members, &Section{branch: b, ignored: s.ignored})
		}
		return members
	}
	var object map[string]json.RawMessage
	if json.Unmarshal(s.own.Value, &object) != nil {
		return nil
	}
	for _, name := range slices.Sorted(maps.Keys(object)) {
		members = append(members, s.inside(name, "."+name, object[name]))
	}
	return members
}

// topLayer returns the highest layer that has a key in s.
func (s *Section) topLayer() (top int) {
	for e := range s.Entries {
		top = max(top, e.Layer)
	}
	return top
}

// merge adds the keys of another section that sets the same field.
func (s *Section) merge(other *Section) {
	if s.own == nil || other.own != nil && other.own.overrides(s.own) {
		s.own = other.own
	}
	s.under = slices.Concat(s.under, other.under)
}
