package typed

import "reflect"

// Clone returns a copy of v that shares nothing that decoding can modify.
func Clone[T any](v T) T {
	cloner{}.unshare(reflect.ValueOf(&v).Elem(), false)
	return v
}

// copyOf returns a settable shallow copy of v, or the zero value of t if v is invalid.
func copyOf(t reflect.Type, v reflect.Value) reflect.Value {
	c := reflect.New(t).Elem()
	if v.IsValid() {
		c.Set(v)
	}
	return c
}

// settable returns an addressable field in a form that can be set even if it is not exported.
func settable(field reflect.Value) reflect.Value {
	return reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Elem()
}

// cloner copies whatever encoding/json or an unmarshal method may modify in a value, so that they
// can start from the caller's defaults without changing them. It maps each pointer and map to its
// copy, because values may have cycles.
type cloner map[reference]reflect.Value

type reference struct {
	t       reflect.Type
	address uintptr
}

// unshare replaces the maps, slices and pointers in v with copies. private is true inside the
// unexported fields of a type that decodes itself. In other types, unexported fields and those
// tagged json:"-" are out of a decoder's reach.
func (c cloner) unshare(v reflect.Value, private bool) {
	t := v.Type()
	switch t.Kind() {
	case reflect.Struct:
		private = private || decodesItself(t)
		for f, value := range v.Fields() {
			if private || (f.IsExported() || f.Anonymous) && f.Tag.Get("json") != "-" {
				c.unshare(settable(value), private && !f.IsExported())
			}
		}
	case reflect.Slice:
		if v.IsNil() {
			return
		}
		v.Set(reflect.AppendSlice(reflect.MakeSlice(t, 0, v.Len()), v))
		fallthrough
	case reflect.Array:
		for i := range v.Len() {
			c.unshare(v.Index(i), private)
		}
	case reflect.Map:
		if old := copyOf(t, v); !v.IsNil() && c.replace(v, reflect.MakeMap(t)) {
			for key, value := range old.Seq2() {
				v.SetMapIndex(key, c.clone(value, private))
			}
		}
	case reflect.Pointer:
		if old := v.Elem(); !v.IsNil() && !isOpaque(t.Elem()) && c.replace(v, reflect.New(t.Elem())) {
			v.Elem().Set(old)
			c.unshare(v.Elem(), false)
		}
	case reflect.Interface:
		// One with methods holds a dependency, such as an io.Writer, unless it holds a decoder.
		if !v.IsNil() && (t.NumMethod() == 0 || isUnmarshaler(v.Elem().Type())) {
			v.Set(c.clone(v.Elem(), private))
		}
	}
}

func (c cloner) clone(v reflect.Value, private bool) reflect.Value {
	v = copyOf(v.Type(), v)
	c.unshare(v, private)
	return v
}

// replace sets a map or a pointer to its copy. If it has none yet, that is empty, and replace
// returns true.
func (c cloner) replace(v, empty reflect.Value) bool {
	ref := reference{v.Type(), v.Pointer()}
	_, seen := c[ref]
	if !seen {
		c[ref] = empty
	}
	v.Set(c[ref])
	return !seen
}

// isOpaque reports whether t is a struct that no decoder can fill, such as a logger or a time zone.
// A pointer to it must keep its identity.
func isOpaque(t reflect.Type) bool {
	if t.Kind() != reflect.Struct || decodesItself(t) || t.PkgPath() == "sync/atomic" {
		return false
	}
	return len(fieldsOf(t)) == 0
}
