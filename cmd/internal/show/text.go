package show

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/connect"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
)

// Count returns a number with its noun.
func Count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Keys names the first few keys, and counts the others.
func Keys(keys []string) string {
	const named = 5
	forms := SubjectForms(keys[:min(len(keys), named)])
	if len(keys) > named {
		return fmt.Sprintf("%s and %d more", strings.Join(forms, ", "), len(keys)-named)
	}
	return strings.Join(forms, ", ")
}

// SubjectForms returns keys as users type them.
func SubjectForms(keys []string) (forms []string) {
	for _, key := range keys {
		forms = append(forms, fanout.SubjectForm(key))
	}
	return forms
}

// SealedLabel stands for ciphertext in output for people.
const SealedLabel = "(sealed)"

// Value returns a value, or [SealedLabel].
func Value(value []byte) []byte {
	if typed.IsSealed(value) {
		return []byte(SealedLabel)
	}
	return value
}

// Change is [Value] for both sides of a change, which still differ if both are sealed.
func Change(before, after []byte) (_, _ []byte) {
	if typed.IsSealed(before) && typed.IsSealed(after) && !bytes.Equal(before, after) {
		return Value(before), []byte("(sealed again)")
	}
	return Value(before), Value(after)
}

// TypeName returns the type of a value for people, who see a blank as a type of its own.
func TypeName(f form.Form) string {
	if f.IsBlank() {
		return "blank"
	}
	return cmp.Or(f.Type, form.None).String()
}

// JSONValue is a value in JSON output, with the field names of get --json.
type JSONValue struct {
	Value       *string `json:"value,omitempty"`        // if it is valid UTF-8
	ValueBase64 []byte  `json:"value_base64,omitempty"` // otherwise
}

// JSONValueOf uses base64 for a binary value.
func JSONValueOf(value []byte) JSONValue {
	if utf8.Valid(value) {
		return JSONValue{Value: new(string(value))}
	}
	return JSONValue{ValueBase64: value}
}

// ReportLocks names the keys of locks that a pattern has skipped.
func ReportLocks(reporter *connect.Reporter, locks []string) {
	if len(locks) > 0 {
		reporter.Printf("skipping %s: %s; to include locks, spell out the token lock in the pattern", Count(len(locks), "lock key"), Keys(locks))
	}
}
