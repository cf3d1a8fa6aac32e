package typed

import (
	"bytes"
	"cmp"
	"encoding/json"
	"regexp"
	"strconv"
	"unicode/utf8"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// Kind is the type of a value.
type Kind string

// The kinds, spelled as in messages.
const (
	Null   Kind = "null"
	String Kind = "a string"
	Number Kind = "a number"
	Bool   Kind = "a boolean"
	List   Kind = "a list"
	Map    Kind = "a map"
)

// Value is what stored bytes mean.
type Value struct {
	Kind Kind
	// Data is the content of a string, which may be binary, or else valid JSON. It may share the
	// stored bytes.
	Data []byte
	// Bare is set if the key has that type, so a writer may omit quotes that its file did not have.
	Bare bool
}

// IsPlaceholder reports whether v is null or {}, which keys that are added under it replace.
func (v Value) IsPlaceholder() bool {
	return v.Kind == Null || v.Kind == Map && len(bytes.TrimSpace(v.Data[1:])) == 1
}

// Read returns the value that stored bytes of a type mean.
func (r Rule) Read(stored []byte, t form.Type) Value {
	switch {
	case r == Strings, t == form.String, IsSealed(stored):
	case t == form.JSON && len(stored) == 0:
		return Value{Kind: Null, Data: []byte("null")}
	case t == form.JSON && isCapitalBool(stored): // as a put over a boolean may spell it
		return Value{Kind: Bool, Data: bytes.ToLower(stored)}
	case t == form.JSON, t == 0 && r == Typed:
		return readJSON(stored)
	case t == form.Bare:
		v, ok := readLiteral(stored)
		if !ok {
			v = readLossless(stored)
		}
		v.Bare = true
		return v
	default:
		return readLossless(stored)
	}
	return Value{Kind: String, Data: stored}
}

// Text returns a value for a reader that has only strings, such as an environment variable. Those
// are the stored bytes, except that [Typed] removes the quotes of a JSON string and empties null.
func (r Rule) Text(stored []byte, t form.Type) []byte {
	if r == Typed && (t == 0 || t == form.JSON) {
		return unquote(stored)
	}
	return stored
}

// readJSON reads valid JSON as such, and anything else as a string.
func readJSON(stored []byte) Value {
	if !IsJSON(stored) {
		return Value{Kind: String, Data: stored}
	}
	data := bytes.TrimSpace(stored)
	switch data[0] {
	case '"':
		return Value{Kind: String, Data: unquote(data)}
	case 'n':
		return Value{Kind: Null, Data: data}
	case 't', 'f':
		return Value{Kind: Bool, Data: data}
	case '[':
		return Value{Kind: List, Data: data}
	case '{':
		return Value{Kind: Map, Data: data}
	}
	return Value{Kind: Number, Data: data}
}

// readLossless is like readJSON, but a scalar that a program would not print in the same way is a
// string, because it may be a version or an ID.
func readLossless(stored []byte) Value {
	v := readJSON(stored)
	if v.Kind == List || v.Kind == Map {
		return v
	}
	if len(bytes.TrimSpace(stored)) < len(stored) || v.Kind == Number && !isShortest(stored) {
		return Value{Kind: String, Data: stored}
	}
	return v
}

// isShortest reports whether JSON prints the float64 of a number as it is spelled. JavaScript
// prints -0 as 0.
func isShortest(number []byte) bool {
	f, err := strconv.ParseFloat(string(number), 64)
	printed, _ := json.Marshal(f) // fails only for the infinity that comes with err
	return err == nil && bytes.Equal(printed, number) && string(number) != "-0"
}

var (
	radixLiteral   = regexp.MustCompile(`^0(x[0-9a-fA-F]+|o[0-7]+)$`)
	decimalLiteral = regexp.MustCompile(`^(?:\+|(-))?(0|[1-9][0-9]*)?(?:(\.)([0-9]*))?([eE][-+]?[0-9]+)?$`)
)

// readLiteral reads the booleans and numbers of YAML and TOML that JSON spells differently, such as
// True, 0x1F, +1 and .5.
func readLiteral(stored []byte) (v Value, ok bool) {
	if isCapitalBool(stored) {
		return Value{Kind: Bool, Data: bytes.ToLower(stored)}, true
	}
	text := string(stored)
	if radixLiteral.MatchString(text) {
		n, err := strconv.ParseUint(text, 0, 64)
		return Value{Kind: Number, Data: strconv.AppendUint(nil, n, 10)}, err == nil
	}
	m := decimalLiteral.FindStringSubmatch(text)
	if m == nil || json.Valid(stored) {
		return v, false
	}
	sign, whole, point, fraction, exponent := m[1], m[2], m[3], m[4], m[5]
	number := sign + cmp.Or(whole, "0")
	if point != "" {
		number += point + cmp.Or(fraction, "0")
	}
	return Value{Kind: Number, Data: []byte(number + exponent)}, whole+fraction != ""
}

func isCapitalBool(stored []byte) bool {
	switch string(stored) {
	case "True", "TRUE", "False", "FALSE":
		return true
	}
	return false
}

// IsJSON reports whether a value is valid JSON.
func IsJSON(value []byte) bool { return json.Valid(value) && utf8.Valid(value) }

// unquote returns a JSON string without its quotes, null as empty, and any other value as it is
// spelled.
func unquote(value []byte) []byte {
	if !IsJSON(value) {
		return value
	}
	value = bytes.TrimSpace(value)
	var text string
	if jsonerr.UnpairedSurrogate(value) != "" || json.Unmarshal(value, &text) != nil {
		return value
	}
	return []byte(text)
}
