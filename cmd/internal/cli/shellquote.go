package cli

import (
	"fmt"
	"regexp"
	"strings"
)

var shellWord = regexp.MustCompile(`^[A-Za-z0-9_./:@%+,=-]+$`)

// ShellQuote returns text as one word of a shell command for the user to copy, in quotes only if it
// needs them. The result is [Printable].
func ShellQuote(text string) string {
	if shellWord.MatchString(text) {
		return text
	}
	if Printable(text) == text {
		return SingleQuote(text)
	}
	var b strings.Builder
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '\'' || c == '\\' {
			fmt.Fprintf(&b, `\%03o`, c)
		} else {
			b.WriteByte(c)
		}
	}
	return "$'" + b.String() + "'"
}

// ShellOperand is [ShellQuote] for the last argument of a command, which must not be read as a flag.
func ShellOperand(text string) string {
	if strings.HasPrefix(text, "-") {
		return "-- " + ShellQuote(text)
	}
	return ShellQuote(text)
}

// SingleQuote returns text as one word for any POSIX shell.
func SingleQuote(text string) string { return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'" }
