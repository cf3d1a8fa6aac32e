// Package authorname defines which strings may name the author of a write.
package authorname

import (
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
