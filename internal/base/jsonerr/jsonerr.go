// Package jsonerr turns errors of encoding/json into messages for people who do not know Go.
package jsonerr

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"strconv"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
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

// UnpairedSurrogate returns the first escape in valid JSON that is half of a surrogate pair, or ""
// if there is none. encoding/json silently replaces such an escape with U+FFFD. encoding/json/v2
// rejects it, and will make this function unnecessary.
func UnpairedSurrogate(data []byte) string {
	for {
		at := bytes.IndexByte(data, '\\')
		if at < 0 {
			return ""
		}
		data = data[at:]
		first, escaped := unicodeEscape(data)
		switch {
		case !escaped:
			data = data[2:] // skip both: the escaped character may be a backslash
			continue
		case !utf16.IsSurrogate(first):
			data = data[6:]
			continue
		}
		second, _ := unicodeEscape(data[6:])
		if utf16.DecodeRune(first, second) == utf8.RuneError {
			return string(data[:6])
		}
		data = data[12:]
	}
}

// unicodeEscape returns the UTF-16 code unit of the \u escape at the start of valid JSON, or
// false if there is none.
func unicodeEscape(data []byte) (rune, bool) {
	if len(data) < 6 || data[0] != '\\' || data[1] != 'u' {
		return 0, false
	}
	unit, err := strconv.ParseUint(string(data[2:6]), 16, 16)
	return rune(unit), err == nil
}
