package typed

import (
	"bytes"
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/watchcast/watchcast/internal/jsonerr"
)

// Decode stores the values at and under n in what target points to; fanout.State.Decode describes the rules.
//
// It does not pass the whole tree to encoding/json, which would overwrite the slices and maps that target shares with the
// caller's defaults, leave target half filled after an error, and read a duration only as nanoseconds.
func (n *Node) Decode(target any) error {
	pointer := reflect.ValueOf(target)
	if pointer.Kind() != reflect.Pointer || pointer.IsNil() {
		return fmt.Errorf("cannot decode into %T; pass a pointer that is not nil", target)
	}
	if !n.Exists && len(n.Members) == 0 {
		return nil
	}
	result := copyOf(pointer.Type().Elem(), pointer.Elem())
	if err := n.decode(result); err != nil {
		return err
	}
	pointer.Elem().Set(result)
	return nil
}

// copyOf returns a settable shallow copy of v, or the zero value of t if v is invalid.
func copyOf(t reflect.Type, v reflect.Value) reflect.Value {
	c := reflect.New(t).Elem()
	if v.IsValid() {
		c.Set(v)
	}
	return c
}

// decode sets v. It copies whatever v refers to before changing it.
func (n *Node) decode(v reflect.Value) error {
	if err := n.checkClash(); err != nil {
		return err
	}
	t, kind := v.Type(), Map
	if len(n.Members) == 0 && n.Exists {
		kind = KindOf(n.Value)
	}
	switch {
	case kind == Null:
		if slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Map, reflect.Slice, reflect.Interface}, t.Kind()) {
			v.SetZero()
		}
		return nil
	case t.Kind() == reflect.Pointer:
		v.Set(copyOf(t.Elem(), v.Elem()).Addr())
		return n.decode(v.Elem())
	case t == reflect.TypeFor[time.Duration]():
		d, err := time.ParseDuration(string(Text(n.Value)))
		if err != nil {
			return fmt.Errorf("%s: it should be a duration with a unit, such as 30s", n.describe())
		}
		v.SetInt(int64(d))
		return nil
	case decodesItself(t):
	case kind == Map && t.Kind() == reflect.Struct:
		return decodeFields(n.members(), v)
	case kind == Map && t.Kind() == reflect.Map && t.Key().Kind() == reflect.String:
		return n.decodeMap(v)
	case kind == List && t.Kind() == reflect.Slice && t.Elem().Kind() != reflect.Uint8:
		return n.decodeList(v)
	case kind != Map && kind != List && t.Kind() == reflect.String:
		v.SetString(string(Text(n.Value)))
		return nil
	case len(n.Members) == 0 && t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		v.SetBytes(bytes.Clone(Text(n.Value)))
		return nil
	}
	data, err := n.json()
	if err != nil {
		return err
	}
	fresh := reflect.New(t)
	if err := json.Unmarshal(data, fresh.Interface()); err != nil {
		return fmt.Errorf("%s: %w", n.describe(), jsonerr.Plain(err))
	}
	v.Set(fresh.Elem())
	return nil
}

func (n *Node) checkClash() error {
	if under := n.Clash(); under != "" {
		return fmt.Errorf("key %q cannot be both a value and the map that contains %q; delete one of them", n.Key, under)
	}
	return nil
}

func decodesItself(t reflect.Type) bool {
	pointer := reflect.PointerTo(t)
	return pointer.Implements(reflect.TypeFor[json.Unmarshaler]()) || pointer.Implements(reflect.TypeFor[encoding.TextUnmarshaler]())
}

// members returns the members of a map, whether they are keys or parts of a JSON value.
func (n *Node) members() []*Node {
	var object map[string]json.RawMessage
	if len(n.Members) > 0 || json.Unmarshal(n.Value, &object) != nil {
		return n.Members
	}
	var members []*Node
	for _, name := range slices.Sorted(maps.Keys(object)) {
		members = append(members, &Node{Name: name, Key: n.Key, Value: object[name], Exists: true, part: n.part + "." + name})
	}
	return members
}

var nameSeparators = strings.NewReplacer("_", "", "-", "")

func decodeFields(members []*Node, v reflect.Value) error {
	for field, value := range v.Fields() {
		tag, _, _ := strings.Cut(field.Tag.Get("json"), ",")
		var err error
		switch embedded := field.Anonymous && tag == ""; {
		case field.Tag.Get("json") == "-":
		case embedded && value.Kind() == reflect.Struct:
			err = decodeFields(members, value)
		case !field.IsExported():
		case embedded && value.Kind() == reflect.Pointer && field.Type.Elem().Kind() == reflect.Struct:
			value.Set(copyOf(field.Type.Elem(), value.Elem()).Addr())
			err = decodeFields(members, value.Elem())
		default:
			err = decodeField(members, cmp.Or(tag, field.Name), value)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// decodeField decodes the member with a name, or else the one whose name differs only in case and separators.
func decodeField(members []*Node, name string, v reflect.Value) error {
	var similar []*Node
	for _, m := range members {
		if m.Name == name {
			return m.decode(v)
		}
		if strings.EqualFold(nameSeparators.Replace(m.Name), nameSeparators.Replace(name)) {
			similar = append(similar, m)
		}
	}
	switch len(similar) {
	case 0:
		return nil
	case 1:
		return similar[0].decode(v)
	}
	return fmt.Errorf("%s and %s both match the field %s; delete one of them", similar[0].describe(), similar[1].describe(), name)
}

func (n *Node) decodeMap(v reflect.Value) error {
	t := v.Type()
	merged := reflect.MakeMap(t)
	for name, value := range v.Seq2() {
		merged.SetMapIndex(name, value)
	}
	for _, m := range n.members() {
		name := reflect.ValueOf(m.Name).Convert(t.Key())
		value := copyOf(t.Elem(), merged.MapIndex(name))
		if err := m.decode(value); err != nil {
			return err
		}
		merged.SetMapIndex(name, value)
	}
	v.Set(merged)
	return nil
}

func (n *Node) decodeList(v reflect.Value) error {
	var items []json.RawMessage
	if err := json.Unmarshal(n.Value, &items); err != nil {
		return fmt.Errorf("%s: %w", n.describe(), err)
	}
	v.Set(reflect.MakeSlice(v.Type(), len(items), len(items)))
	for i, value := range items {
		item := Node{Key: n.Key, Value: value, Exists: true, part: n.part + "[" + strconv.Itoa(i) + "]"}
		if err := item.decode(v.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// json returns n as one JSON value.
func (n *Node) json() ([]byte, error) {
	if err := n.checkClash(); err != nil {
		return nil, err
	}
	switch {
	case len(n.Members) > 0:
	case IsJSON(n.Value):
		return n.Value, nil
	case !utf8.Valid(n.Value):
		return nil, fmt.Errorf("%s: the value is binary, so it needs a field of type []byte or string", n.describe())
	default:
		return json.Marshal(string(n.Value))
	}
	object := make(map[string]json.RawMessage, len(n.Members))
	for _, m := range n.Members {
		var err error
		if object[m.Name], err = m.json(); err != nil {
			return nil, err
		}
	}
	return json.Marshal(object)
}

// describe names n in an error.
func (n *Node) describe() string {
	if n.part == "" {
		return fmt.Sprintf("key %q", n.Key)
	}
	return fmt.Sprintf("key %q at %s", n.Key, n.part)
}
