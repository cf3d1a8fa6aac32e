package document

import (
	"bytes"
	"errors"
	"fmt"
	"regexp"
	"strings"

	"go.yaml.in/yaml/v4"

	"github.com/watchcast/watchcast/internal/base/textfile"
)

// yamlSyntaxError returns the parser's error with its line, and advice for common mistakes.
//
// WORKAROUND(go.yaml.in/yaml): remove the matching of messages when the parser's errors have codes.
// Only one of them quotes the file, and that is replaced before the advice is chosen.
func yamlSyntaxError(data []byte, err error) error {
	e, ok := errors.AsType[*yaml.LoadError](err)
	if !ok {
		return err
	}
	line, start, message := e.Mark.Line, e.ContextMark.Line, e.Message
	if line == 0 { // the reader knows only the offset
		line = lineAt(data, e.Mark.Index)
	}
	switch {
	case start == 0 || start == line || strings.Contains(e.ContextMsg, "block"):
		start = line
	case strings.Contains(e.ContextMsg, "simple key") || strings.Contains(message, "end of stream"):
		line = start // the parser notices only later that something is missing here
	default:
		message += fmt.Sprintf(" (%s that starts in line %d)", e.ContextMsg, start)
	}
	if strings.Contains(message, "unknown anchor") { // the name may be a password that starts with *
		message = "* refers to an unknown anchor"
	}
	return Errorf(line, "%s%s", message, yamlAdvice(message, lineOf(data, line-1), lineOf(data, line), lineOf(data, start)))
}

var (
	tabIndent = regexp.MustCompile(`^ *\t`)
	// needsQuotes matches a value that starts with an indicator or contains ": ".
	needsQuotes = regexp.MustCompile(`^\s*(- +|(- +)?[^:]+: +)([*&!|>@%,\[{` + "`" + `]|- |[^"'#]*:( |$))`)
)

func yamlAdvice(message, previous, line, start string) string {
	switch err := textfile.CheckVisible(start + previous + line); {
	case err != nil:
		return "; it " + err.Error()
	case tabIndent.MatchString(line):
		return "; indent with spaces, not tabs"
	case strings.Contains(message, "escape") || strings.Contains(message, "hex"):
		return "; a backslash starts an escape in double quotes, so use single quotes"
	case strings.Contains(message, "end of stream"):
		return "; the closing quote is missing"
	case strings.Contains(message, "unknown anchor") || needsQuotes.MatchString(start):
		return "; if the value is text, put it in quotes"
	case strings.Contains(message, "expected ':'"):
		return "; write name: value, with a space after the colon"
	case strings.Contains(message, "expected key") && strings.ContainsAny(line, `"'`):
		return "; check the indentation, and that quotes enclose the whole value"
	case strings.Contains(message, "expected key"),
		strings.Contains(message, "'-' indicator"),
		strings.Contains(message, "not allowed in this context"):
		return "; check the indentation of this line and the previous one"
	}
	return ""
}

// lineOf returns a line by its number, or "".
func lineOf(data []byte, number int) string {
	for line := range bytes.Lines(data) {
		number--
		if number == 0 {
			return strings.TrimRight(string(line), "\r\n")
		}
	}
	return ""
}
