package typed

import (
	"regexp"
	"strings"

	"github.com/watchcast/watchcast/internal/kv/form"
)

// groupedNumber matches a number with underscores between its digits.
var groupedNumber = regexp.MustCompile(`^[-+]?(0|[1-9](_?[0-9])*)(\.[0-9](_?[0-9])*)?$`)

// spelledJSON returns the JSON other than a string that the text of a string or bare value spells,
// or nil. It is for a reader that asks for such a type, because some files quote every value, and a
// bare value is ambiguous only until the type is known.
func spelledJSON(e *Entry) []byte {
	stored := e.Value
	if e.Type == form.Bare {
		switch text := string(stored); strings.ToLower(text) {
		case "yes", "on":
			return []byte("true")
		case "no", "off":
			return []byte("false")
		default:
			if groupedNumber.MatchString(text) {
				stored = []byte(strings.ReplaceAll(text, "_", ""))
			}
		}
	}
	v, ok := readLiteral(stored)
	if !ok {
		v = readJSON(stored)
	}
	if v.Kind == String {
		return nil
	}
	return v.Data
}
