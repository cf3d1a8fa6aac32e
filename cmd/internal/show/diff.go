package show

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/aymanbagabas/go-udiff"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// UnifiedDiff returns a unified diff without a header and with three lines of context, or "" if the
// values are equal. Every line ends with a newline.
//
// Control characters are escaped, and binary values are summarized by their sizes. Most values are
// a single line without a newline, so a missing final newline is marked only if the other side has
// one.
func UnifiedDiff(before, after []byte) string {
	if bytes.Equal(before, after) {
		return ""
	}
	if isBinary(before) || isBinary(after) {
		return fmt.Sprintf("Binary values differ: %d bytes before, %d after\n", len(before), len(after))
	}
	old, changed := string(before), string(after)
	if !strings.HasSuffix(old, "\n") && !strings.HasSuffix(changed, "\n") {
		old, changed = terminate(old), terminate(changed)
	}
	const headerLines = 2
	var out strings.Builder
	for _, line := range strings.Split(strings.TrimSuffix(udiff.Unified("a", "b", old, changed), "\n"), "\n")[headerLines:] {
		out.WriteString(cli.Printable(line) + "\n")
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

// Diff returns the unified diff of a change, without ciphertext.
func Diff(before, after []byte) string {
	before, after = Change(before, after)
	return UnifiedDiff(before, after)
}
