package broker

import (
	"errors"
	"fmt"
	"regexp"
	"strings"

	"github.com/watchcast/watchcast/internal/base/redact"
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

var (
	// bareValue matches the rest of the line after a password setting, unless that starts with a
	// quote.
	bareValue = regexp.MustCompile(`(?i)(?:^|[\s{,;])["']?pass(?:word)?["']?(?:\s*[:=]\s*|\s+)([^\s"':=].*)`)
	// plainValue matches a word or a variable, followed by what may come after a value.
	plainValue = regexp.MustCompile(`^\$?[A-Za-z_][^\s,;{}\[\]"'\\]*([\s,;}\]]*($|\s#|\s//)|[\s,;]+["']?(?i:user|username|nkey|keys|permissions?|allowed_connection_types|timeout|\w+\s*[:=]\s)|\s*}[\s,;}\]]*({|\s\w+\s*[:={]))`)
	boolValue  = regexp.MustCompile(`^(?i:true|false|on|off|yes|no)([\s,;}]|$)`)
	bcryptHash = regexp.MustCompile(`^\$2[a-z]\$\d\d\$`)
	wrongType  = regexp.MustCompile(`interface conversion: .*, not string`)
)

// explainSyntax returns the error to show for a file with this text that nats-server's parsers
// reject. A password without quotes can end its block early or have another type, and the parser
// then blames some other setting.
func explainSyntax(err error, text []byte) error {
	for i, line := range strings.Split(string(text), "\n") {
		if line = strings.TrimSpace(line); strings.HasPrefix(line, "#") || strings.HasPrefix(line, "//") {
			continue
		}
		for m := bareValue.FindStringSubmatch(line); m != nil; m = bareValue.FindStringSubmatch(m[1]) {
			if value := m[1]; boolValue.MatchString(value) || !plainValue.MatchString(value) && !bcryptHash.MatchString(value) {
				return fmt.Errorf(`the password on line %d needs quotes; write password: "...", with a backslash before each " and \ in it`, i+1)
			}
		}
	}
	return withoutSecrets(err, text)
}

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
	message = wrongType.ReplaceAllString(message, "a value is not a string; put names and passwords in quotes")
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
