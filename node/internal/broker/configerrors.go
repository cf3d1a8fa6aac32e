package broker

import (
	"errors"
	"fmt"
	"regexp"

	"github.com/watchcast/watchcast/internal/redact"
)

// WORKAROUND(nats-io/nats-server): remove when its parser's errors have types, or stop quoting
// values. TestNoOutputContainsASecret pins the patterns.
var (
	badVariable  = regexp.MustCompile(`(?s)variable reference for '.*' on line (\d+) .*`)
	badNumber    = regexp.MustCompile(`(integer|float) '.*' is out of the range`)
	quotedValue  = regexp.MustCompile(`(?s)(,| but|, but) got .*`)
	quotedKey    = regexp.MustCompile(`(?s)-----BEGIN .*`)
	unknownField = regexp.MustCompile(`(unknown field|it sets) "((?:[^"\\]|\\.)*)"`)
	fieldName    = regexp.MustCompile(`^[A-Za-z_]+$`)
)

// withoutSecrets removes the values from an error about a file with this text. nats-server quotes
// whatever it cannot parse, which can be a password without quotes, or a whole user.
func withoutSecrets(err error, text []byte) error {
	if joined, ok := err.(interface{ Unwrap() []error }); ok {
		var all []error
		for _, err := range joined.Unwrap() {
			all = append(all, withoutSecrets(err, text))
		}
		return errors.Join(all...)
	}
	message := badVariable.ReplaceAllString(err.Error(), "the variable on line $1 is not set, or has an invalid value; if it is a password that starts with $$, put it in quotes")
	message = badNumber.ReplaceAllString(message, "a number is out of range; if it is a password, put it in quotes")
	message = quotedValue.ReplaceAllString(message, "")
	message = quotedKey.ReplaceAllString(message, "a file whose name is a key or certificate; save that in a file, and set the path")
	message = unknownField.ReplaceAllStringFunc(message, func(match string) string {
		// Without a separator after it, the name may be the rest of a password that contains a
		// space or a comma.
		m := unknownField.FindStringSubmatch(match)
		topLevel, name := m[1] == "it sets", m[2]
		if topLevel && redact.IsName(name) || fieldName.MatchString(name) && regexp.MustCompile(name+`["']?\s*[:={\[]`).Match(text) {
			return match
		}
		return fmt.Sprintf("%s (hidden, because it may be part of a password that needs quotes)", m[1])
	})
	return errors.New(message)
}
