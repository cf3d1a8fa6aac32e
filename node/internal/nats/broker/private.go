package broker

import "reflect"

// privateValue returns a nested field of the struct at pointer, which may be set although it is not
// exported. The result is invalid if there is no such field, because an application may build with
// another version of nats-server. docs/architecture.md lists all uses.
func privateValue(pointer any, path ...string) reflect.Value {
	v := reflect.ValueOf(pointer).Elem()
	for _, name := range path {
		if v.Kind() != reflect.Struct {
			return reflect.Value{}
		}
		v = v.FieldByName(name)
	}
	if !v.IsValid() {
		return v
	}
	return reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem()
}

// privateField returns the address of such a field, or nil if there is none of type T.
func privateField[T any](pointer any, path ...string) *T {
	v := privateValue(pointer, path...)
	if !v.IsValid() {
		return nil
	}
	field, _ := v.Addr().Interface().(*T)
	return field
}
