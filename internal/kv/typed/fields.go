package typed

import (
	"cmp"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// field is a field of a struct, or of a struct that it embeds, that encoding/json would set.
type field struct {
	name   string
	index  []int // see [reflect.Value.FieldByIndex]
	tagged bool  // the name comes from a json tag
	quoted bool  // the tag has the option "string"
}

// perType returns a function that calls f once for each type, because settings may hold thousands
// of structs of one type. Callers share the result, and must not modify it.
func perType[T any](f func(reflect.Type) T) func(reflect.Type) T {
	var results sync.Map
	return func(t reflect.Type) T {
		result, ok := results.Load(t)
		if !ok {
			result, _ = results.LoadOrStore(t, f(t))
		}
		return result.(T)
	}
}

var fieldsOf = perType(listFields)

// listFields returns the fields of a struct in the order of their declaration. As in encoding/json,
// the least nested field of a name hides the others, a tag breaks a tie, and a name that is still
// ambiguous is ignored.
func listFields(t reflect.Type) []field {
	all := appendFields(nil, []reflect.Type{t}, nil)
	return slices.DeleteFunc(slices.Clone(all), func(f field) bool {
		return slices.ContainsFunc(all, func(rival field) bool {
			if rival.name != f.name || slices.Equal(rival.index, f.index) {
				return false
			}
			return len(rival.index) < len(f.index) || len(rival.index) == len(f.index) && (rival.tagged || !f.tagged)
		})
	})
}

// appendFields appends the fields of the last struct in path, in which each struct embeds the next.
// index leads to it.
func appendFields(fields []field, path []reflect.Type, index []int) []field {
	for f := range path[len(path)-1].Fields() {
		t, tag := f.Type, f.Tag.Get("json")
		if t.Kind() == reflect.Pointer {
			t = t.Elem()
		}
		name, options, _ := strings.Cut(tag, ",")
		embedded, at := f.Anonymous && t.Kind() == reflect.Struct, slices.Concat(index, f.Index)
		switch {
		case tag == "-", !f.IsExported() && !embedded:
		case !embedded || name != "":
			fields = append(fields, field{cmp.Or(name, f.Name), at, name != "", slices.Contains(strings.Split(options, ","), "string")})
		case !slices.Contains(path, t):
			fields = appendFields(fields, append(path, t), at)
		}
	}
	return fields
}

var nameSeparators = strings.NewReplacer("_", "", "-", "")

// findField returns the position of the field with a name, or else of the first whose name differs
// only in case and separators, or -1.
func findField(fields []field, name string) int {
	if i := slices.IndexFunc(fields, func(f field) bool { return f.name == name }); i >= 0 {
		return i
	}
	name = nameSeparators.Replace(name)
	return slices.IndexFunc(fields, func(f field) bool { return strings.EqualFold(nameSeparators.Replace(f.name), name) })
}

// fieldBranches returns the members of a struct. For a field, every dot may start a level, so a
// key whose first name matches none is divided at whichever dot gives a match, the last one first.
func fieldBranches(fields []field, items []item) []branch {
	dotted := slices.ContainsFunc(fields, func(f field) bool { return strings.Contains(f.name, ".") })
	return Typed.group(items, func(it *item) int {
		spelled := nameEnd(it.rest, it.Spelling)
		matches := func(end int) bool { return findField(fields, Typed.FlatName(it.rest[:end], it.Spelling)) >= 0 }
		if !dotted && spelled == tokenEnd(it.rest, 0) || matches(spelled) {
			return spelled
		}
		for end := len(it.rest); end > 0; end = strings.LastIndexByte(it.rest[:end], '.') {
			if matches(end) {
				return end
			}
		}
		return spelled
	})
}

func (s *Section) decodeStruct(v reflect.Value) error {
	fields := fieldsOf(v.Type())
	matches := make([][]*Section, len(fields))
	for _, m := range s.members(func(items []item) []branch { return fieldBranches(fields, items) }) {
		if i := findField(fields, m.name); i >= 0 {
			matches[i] = append(matches[i], m)
		} else {
			m.ignore(foreignTagsOf(v.Type()))
		}
	}
	for i, f := range fields {
		if len(matches[i]) == 0 {
			continue
		}
		m, err := f.choose(matches[i])
		if err == nil {
			err = m.decodeField(f, v)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// choose returns what sets a field that several spellings of its name may match. Between layers, the
// later one overrides the earlier, key by key. Within the last, only the exact name can win.
func (f field) choose(members []*Section) (*Section, error) {
	if len(members) == 1 {
		return members[0], nil
	}
	slices.SortStableFunc(members, func(a, b *Section) int { return cmp.Compare(b.topLayer(), a.topLayer()) })
	last := 1
	for last < len(members) && members[last].topLayer() == members[0].topLayer() {
		last++
	}
	exact := slices.IndexFunc(members[:last], func(m *Section) bool { return m.name == f.name })
	if last > 1 && exact < 0 {
		return nil, fmt.Errorf("%s and %s both match the field %s; delete one of them", members[0].describe(), members[1].describe(), f.name)
	}
	chosen := members[max(exact, 0)]
	for i, m := range members {
		if i >= last {
			chosen.merge(m)
		} else if m != chosen {
			m.ignore(nil)
		}
	}
	return chosen, nil
}

// decodeField sets a field of the struct v. It copies or allocates the embedded structs on the way
// there.
func (s *Section) decodeField(f field, v reflect.Value) error {
	for _, i := range f.index {
		if v.Kind() == reflect.Pointer {
			v.Set(copyOf(v.Type().Elem(), v.Elem()).Addr())
			v = v.Elem()
		}
		v = settable(v.Field(i))
	}
	if f.quoted && len(s.under) == 0 {
		if value := s.value(); value.Kind == String && isQuotable(v.Type(), value.Data) {
			s = s.with(value.Data, 0)
		}
	}
	return s.decode(v)
}

// isQuotable reports whether the tag option "string" applies to a value for a field of type t.
func isQuotable(t reflect.Type, value []byte) bool {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	zero := reflect.Zero(t)
	return zero.CanInt() || zero.CanUint() || zero.CanFloat() || t.Kind() == reflect.Bool ||
		t.Kind() == reflect.String && readJSON(value).Kind == String
}
