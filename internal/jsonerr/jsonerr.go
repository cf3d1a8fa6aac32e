// Package jsonerr turns errors of encoding/json into messages for people who do not know Go.
package jsonerr

import (
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"strings"
)

// Plain returns an error that wraps err and says in terms of JSON, not of Go types, which field
// is wrong and what it should be. It returns errors that do not come from encoding/json, and
// nil, unchanged.
func Plain(err error) error {
	mistyped := (*json.UnmarshalTypeError)(nil)
	switch {
	case err == nil:
		return nil
	case errors.As(err, &mistyped):
		return plain{mismatch(mistyped), err}
	case errors.Is(err, io.EOF):
		return plain{"it is empty", err}
	case errors.Is(err, io.ErrUnexpectedEOF):
		return plain{"unexpected end of input", err}
	case strings.HasPrefix(err.Error(), "json: "):
		return plain{strings.TrimPrefix(err.Error(), "json: "), err}
	}
	return err
}

type plain struct {
	text  string
	cause error
}

func (p plain) Error() string { return p.text }

func (p plain) Unwrap() error { return p.cause }

func mismatch(e *json.UnmarshalTypeError) string {
	subject := "it"
	if e.Field != "" {
		subject = e.Field
	}
	return subject + " is " + article(e.Value) + ", but should be " + wanted(e.Type)
}

// article adds an article to the decoder's description of a value, such as "string" or "number
// 1.5".
func article(value string) string {
	switch {
	case value == "bool":
		return "true or false"
	case value == "array", value == "object":
		return "an " + value
	case strings.HasPrefix(value, "number "):
		return "the " + value
	}
	return "a " + value
}

func wanted(t reflect.Type) string {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch t.Kind() {
	case reflect.String:
		return "a string"
	case reflect.Bool:
		return "true or false"
	case reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return "a non-negative integer"
	case reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64:
		return "an integer"
	case reflect.Float32, reflect.Float64:
		return "a number"
	case reflect.Slice:
		if t.Elem().Kind() == reflect.Uint8 {
			return "a base64 string"
		}
		return "an array"
	case reflect.Array:
		return "an array"
	}
	return "an object"
}
