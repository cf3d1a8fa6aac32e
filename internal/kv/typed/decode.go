package typed

import (
	"bytes"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// Decode stores the values at and under s in what target points to; fanout.State.Decode describes
// the rules.
//
// It does not pass the whole tree to encoding/json, which would overwrite the slices and maps that
// target shares with the caller's defaults, leave target half filled after an error, and read a
// duration only as nanoseconds.
func (s *Section) Decode(target any) error {
	if check, ok := target.(Checked); ok {
		target, s.ignored = check.Target, check.Ignored
	}
	pointer := reflect.ValueOf(target)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return fmt.Errorf("cannot decode into %T; pass a pointer that is not nil", target)
	}
	if s.own == nil && len(s.under) == 0 {
		return nil
	}
	result := copyOf(pointer.Type().Elem(), pointer.Elem())
	if err := s.decode(result); err != nil {
		return err
	}
	pointer.Elem().Set(result)
	return nil
}

// decode sets v. It copies whatever v refers to before changing it.
func (s *Section) decode(v reflect.Value) error {
	if Typed.settle(&s.branch); s.own != nil && len(s.under) > 0 {
		return s.decodeValueAndMap(v)
	}
	if err := s.checkOpened(); err != nil {
		return err
	}
	value := s.value()
	if value.Kind != String || s.own.Type != form.String && s.own.Type != form.Bare {
		return s.decodeValue(value, v)
	}
	// A type that accepts the string gets that, so the text is parsed only if it has to be.
	start := copyOf(v.Type(), v)
	err := s.decodeValue(value, v)
	if err == nil {
		return nil
	}
	v.Set(start)
	if data := spelledJSON(s.own.Entry); data != nil {
		return s.with(data, form.JSON).decode(v)
	}
	return err
}

// decodeValueAndMap decodes a key that has both a value and keys under it. v takes what it can
// hold, and the rest is ignored.
func (s *Section) decodeValueAndMap(v reflect.Value) error {
	own, under := *s, *s
	own.under, under.own = nil, nil
	switch {
	case !hasMembers(v.Type()):
		under.ignore(nil)
		return own.decode(v)
	case own.value().Kind != Map:
		own.ignore(nil)
	default:
		if err := own.decode(v); err != nil {
			return err
		}
	}
	return under.decode(v)
}

// hasMembers reports whether t is decoded member by member.
func hasMembers(t reflect.Type) bool {
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return (t.Kind() == reflect.Struct || t.Kind() == reflect.Map) && !decodesItself(t)
}

// decodeValue sets v to the value of s.
func (s *Section) decodeValue(value Value, v reflect.Value) error {
	t, kind := v.Type(), value.Kind
	switch {
	case kind == Null:
		decodeNull(v)
		return nil
	case t.Kind() == reflect.Pointer:
		v.Set(copyOf(t.Elem(), v.Elem()).Addr())
		return s.decodeValue(value, v.Elem())
	case t.Kind() == reflect.Interface && v.Elem().Kind() == reflect.Pointer && !v.Elem().IsNil():
		pointer := copyOf(v.Elem().Type(), v.Elem())
		err := s.decodeValue(value, pointer)
		v.Set(pointer)
		return err
	case t == reflect.TypeFor[time.Duration]():
		d, err := time.ParseDuration(strings.TrimSpace(string(value.Data)))
		if err != nil {
			return fmt.Errorf("%s: it should be a duration with a unit, such as 30s", s.describe())
		}
		v.SetInt(int64(d))
		return nil
	case decodesItself(t), t == reflect.TypeFor[json.Number]():
	case kind == Map && t.Kind() == reflect.Struct:
		return s.decodeStruct(v)
	case kind == Map && t.Kind() == reflect.Map:
		return s.decodeMap(v)
	case kind == List && (t.Kind() == reflect.Array || t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8):
		return s.decodeList(v)
	case kind != Map && kind != List && t.Kind() == reflect.String:
		v.SetString(string(Typed.Text(s.own.Value, s.own.Type)))
		return nil
	case s.own != nil && t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		v.SetBytes(bytes.Clone(Typed.Text(s.own.Value, s.own.Type)))
		return nil
	}
	data, err := s.json()
	if err != nil {
		return err
	}
	cloner{}.unshare(v, false)
	s.emptyCollections(v)
	if err := json.Unmarshal(data, v.Addr().Interface()); err != nil {
		// echo adds a newline, which a log level or an IP address rejects. A type that accepts it
		// may need it.
		if s.own != nil {
			line := bytes.TrimRight(s.own.Value, "\r\n")
			if len(line) > 0 && len(line) < len(s.own.Value) && s.with(line, s.own.Type).decode(v) == nil {
				return nil
			}
		}
		return fmt.Errorf("%s: %w", s.describe(), jsonerr.Plain(err))
	}
	return nil
}

// decodeNull never fails, because a blank value in YAML is null, and many unmarshal methods, such
// as that of slog.Level, reject it. Their types get the rule for plain ones.
func decodeNull(v reflect.Value) {
	result := cloner{}.clone(v, false)
	switch {
	case v.CanInt(), v.CanUint(), v.CanFloat(), v.Kind() == reflect.String, v.Kind() == reflect.Bool: // cannot hold null
	case json.Unmarshal([]byte("null"), result.Addr().Interface()) == nil:
		v.Set(result)
	case v.Kind() == reflect.Slice, v.Kind() == reflect.Map:
		v.SetZero()
	}
}

// emptyCollections empties the lists and sets in v that s replaces, because their unmarshal methods
// may add to the default. v must be unshared.
func (s *Section) emptyCollections(v reflect.Value) {
	for v.Kind() == reflect.Pointer && !v.IsNil() {
		v = v.Elem()
	}
	if kind := s.value().Kind; kind == Map && v.Kind() == reflect.Struct { // a section that passes its fields to encoding/json
		members := s.members(Typed.flatBranches)
		for _, f := range fieldsOf(v.Type()) {
			i := slices.IndexFunc(members, func(m *Section) bool { return strings.EqualFold(m.name, f.name) })
			if value, err := v.FieldByIndexErr(f.index); i >= 0 && err == nil {
				members[i].emptyCollections(settable(value))
			}
		}
	} else if kind != Map && kind != Null && decodesItself(v.Type()) {
		for v.Kind() == reflect.Struct && v.NumField() == 1 { // a wrapper
			v = settable(v.Field(0))
		}
		if v.Kind() == reflect.Slice {
			v.SetZero()
		} else if v.Kind() == reflect.Map && !v.IsNil() {
			v.Set(reflect.MakeMap(v.Type()))
		}
	}
}

// checkOpened returns an error if the value of s is still sealed.
func (s *Section) checkOpened() error {
	if s.own != nil && HoldsSealed(s.own.Value) {
		return &SealedError{s.own.Key}
	}
	return nil
}

func decodesItself(t reflect.Type) bool { return isUnmarshaler(reflect.PointerTo(t)) }

func isUnmarshaler(t reflect.Type) bool {
	return t.Implements(reflect.TypeFor[json.Unmarshaler]()) || t.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

func (s *Section) decodeMap(v reflect.Value) error {
	t := v.Type()
	merged := reflect.MakeMap(t)
	for name, value := range v.Seq2() {
		merged.SetMapIndex(name, value)
	}
	divide := Typed.flatBranches
	if hasMembers(t.Elem()) { // which a flat entry would not fit
		divide = func(items []item) []branch { return elementBranches(t.Elem(), items) }
	}
	for _, m := range s.members(divide) {
		name, err := m.mapKey(t.Key())
		if err != nil {
			return err
		}
		value := copyOf(t.Elem(), merged.MapIndex(name))
		if err := m.decode(value); err != nil {
			return err
		}
		merged.SetMapIndex(name, value)
	}
	v.Set(merged)
	return nil
}

// elementBranches returns the members of a map whose elements are structs or maps. A flat name such
// as sites.eu.host is a path into an element, so it is divided as if it had no spelling.
func elementBranches(element reflect.Type, items []item) []branch {
	items = slices.Clone(items)
	for i, it := range items {
		if it.isPathInto(element) {
			unspelled := *it.Entry
			unspelled.Spelling = 0
			items[i].Entry = &unspelled
		}
	}
	return Typed.branches(items)
}

// isPathInto reports whether the next name has dots that must start levels: a struct has already
// taken the start of that name, or the value fits only a member of an element.
func (it *item) isPathInto(element reflect.Type) bool {
	end := nameEnd(it.rest, it.Spelling)
	switch {
	case end == tokenEnd(it.rest, 0):
		return false
	case it.Spelling.IsInnerDot(strings.Count(it.rest, ".") + 1):
		return true
	case end < len(it.rest), HoldsSealed(it.Value), Typed.Read(it.Value, it.Type).Kind == Null, readJSON(it.Value).Kind == Map:
		return false
	}
	if element.Kind() == reflect.Pointer {
		element = element.Elem()
	}
	return element.Kind() == reflect.Map || findField(fieldsOf(element), strings.Split(it.rest, ".")[1]) >= 0
}

// mapKey returns the name of s as a map key of type t. It leaves integers and unmarshal methods to
// encoding/json.
func (s *Section) mapKey(t reflect.Type) (reflect.Value, error) {
	if t.Kind() == reflect.String && !decodesItself(t) {
		return reflect.ValueOf(s.name).Convert(t), nil
	}
	parsed := reflect.New(reflect.MapOf(t, reflect.TypeFor[bool]()))
	data, err := json.Marshal(map[string]bool{s.name: true})
	if err == nil {
		err = json.Unmarshal(data, parsed.Interface())
	}
	if _, mistyped := errors.AsType[*json.UnmarshalTypeError](err); mistyped {
		return reflect.Value{}, fmt.Errorf("%s: the name %q is not a valid %v", s.describe(), s.name, t)
	}
	if err != nil {
		return reflect.Value{}, fmt.Errorf("%s: %w", s.describe(), err)
	}
	return parsed.Elem().MapKeys()[0], nil
}

// decodeList replaces a slice. An array keeps its length, so surplus items are dropped and missing
// ones are zero.
func (s *Section) decodeList(v reflect.Value) error {
	var items []json.RawMessage
	if err := json.Unmarshal(s.own.Value, &items); err != nil {
		return fmt.Errorf("%s: %w", s.describe(), err)
	}
	if v.Kind() == reflect.Slice {
		v.Set(reflect.MakeSlice(v.Type(), len(items), len(items)))
	}
	for i := range v.Len() {
		if i >= len(items) {
			v.Index(i).SetZero()
			continue
		}
		if err := s.inside("", "["+strconv.Itoa(i)+"]", items[i]).decode(v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// json returns s as one JSON value.
func (s *Section) json() ([]byte, error) {
	if err := s.checkOpened(); err != nil {
		return nil, err
	}
	switch value := s.value(); {
	case s.own == nil:
	case value.Kind != String:
		return value.Data, nil
	case !utf8.Valid(value.Data):
		return nil, fmt.Errorf("%s: the value is binary, so it needs a field of type []byte or string", s.describe())
	default:
		return json.Marshal(string(value.Data))
	}
	object := make(map[string]json.RawMessage)
	for _, m := range s.members(Typed.flatBranches) {
		var err error
		if object[m.name], err = m.json(); err != nil {
			return nil, err
		}
	}
	return json.Marshal(object)
}
