// Package linediff shows how a value changed, line by line, in a form that is safe to print to a
// terminal.
package linediff

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff"
)

// Unified returns a unified diff with three lines of context, or "" if the values are equal. Every
// line ends with a newline. The labels name the two sides in the header; if both are empty, there
// is no header.
//
// Control characters are escaped, and binary values are summarized by their sizes. Most values are
// a single line without a newline, so a missing final newline is marked only if the other side has
// one.
func Unified(beforeLabel, afterLabel string, before, after []byte) string {
	if bytes.Equal(before, after) {
		return ""
	}
	var out strings.Builder
	if beforeLabel != "" || afterLabel != "" {
		fmt.Fprintf(&out, "--- %s\n+++ %s\n", escape(beforeLabel), escape(afterLabel))
	}
	if isBinary(before) || isBinary(after) {
		fmt.Fprintf(&out, "Binary values differ: %d bytes before, %d after\n", len(before), len(after))
		return out.String()
	}
	old, changed := string(before), string(after)
	if !strings.HasSuffix(old, "\n") && !strings.HasSuffix(changed, "\n") {
		old, changed = terminate(old), terminate(changed)
	}
	const headerLines = 2
	for _, line := range strings.Split(strings.TrimSuffix(udiff.Unified("a", "b", old, changed), "\n"), "\n")[headerLines:] {
		out.WriteString(escape(line) + "\n")
	}
	return out.String()
}

func isBinary(value []byte) bool { return !utf8.Valid(value) || bytes.IndexByte(value, 0) >= 0 }

func terminate(text string) string {
	if text == "" {
		return ""
	}
	return text + "\n"
}

// escape replaces unprintable characters other than tabs with Go escapes.
func escape(line string) string {
	var b strings.Builder
	for _, r := range line {
		if r == '\t' || unicode.IsPrint(r) {
			b.WriteRune(r)
		} else {
			b.WriteString(strings.Trim(strconv.QuoteRune(r), "'"))
		}
	}
	return b.String()
}
