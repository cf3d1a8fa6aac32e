// Package authorname defines which strings may name the author of a write, and be its message.
package authorname

import (
	"errors"
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// MaxBytes is the maximum length of a name.
const MaxBytes = 128

// Check returns an error unless name is printable UTF-8 of at most MaxBytes. Names are shown in
// terminals and logs, so control characters are rejected. The empty name is valid.
func Check(name string) error {
	switch {
	case len(name) > MaxBytes:
		return fmt.Errorf("the author is %d bytes; use at most %d", len(name), MaxBytes)
	case !utf8.ValidString(name) || strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) }):
		return fmt.Errorf("the author %+q is not printable UTF-8; remove control characters", name)
	}
	return nil
}

// MaxMessageBytes is the maximum length of a message.
const MaxMessageBytes = 256

// CheckMessage returns an error unless message is one line of UTF-8 of at most MaxMessageBytes. Unlike
// a name, it may hold the invisible characters that emoji and some scripts need.
func CheckMessage(message string) error {
	isControl := func(r rune) bool { return unicode.In(r, unicode.Cc, unicode.Bidi_Control, unicode.Zl, unicode.Zp) }
	switch {
	case len(message) > MaxMessageBytes:
		return fmt.Errorf("the message is %d bytes; shorten it to %d", len(message), MaxMessageBytes)
	case !utf8.ValidString(message) || strings.ContainsFunc(message, isControl):
		return errors.New("the message is not one line of UTF-8; remove control characters")
	}
	return nil
}

// Clean turns a name from elsewhere, such as a login, into one that passes [Check].
func Clean(name string) string {
	name = strings.Map(func(r rune) rune {
		if !unicode.IsPrint(r) {
			return '?'
		}
		return r
	}, name)
	return strings.ToValidUTF8(name[:min(len(name), MaxBytes)], "")
}
