package cli

import (
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Printable replaces invalid UTF-8, and unprintable characters other than tabs, with Go escapes.
// Messages contain names that others have chosen, such as those of the files in a deploy, which must
// not control the terminal or start a line of their own.
func Printable(text string) string {
	var b strings.Builder
	for text != "" {
		r, size := utf8.DecodeRuneInString(text)
		if r == '\t' || unicode.IsPrint(r) && r != utf8.RuneError {
			b.WriteString(text[:size])
		} else {
			b.WriteString(strings.Trim(strconv.Quote(text[:size]), `"`))
		}
		text = text[size:]
	}
	return b.String()
}

// OneLine returns the [Printable] text of an error, with its line breaks replaced by semicolons.
func OneLine(err error) string { return JoinLines(err.Error()) }

// JoinLines is [OneLine] for a string.
func JoinLines(text string) string {
	return Printable(strings.Join(strings.FieldsFunc(text, func(r rune) bool { return r == '\n' }), "; "))
}
