package keyfile

import (
	"encoding/base64"
	"fmt"
	"unicode"
	"unicode/utf8"

	"github.com/watchcast/watchcast/cmd/internal/document"
)

// maxIndented is the number of levels that are indented.
const maxIndented = 33

// inline reports whether n is written on one line: a scalar, an empty map or list, a wrapper or a
// short map that starts like one, or anything nested so deeply that indentation would dwarf it.
func inline(n document.Node, indent string) bool {
	if len(n.Children) == 0 || len(indent) > 2*maxIndented {
		return true
	}
	first := n.Children[0].Name
	return indent != "" && (first == valueName || first == base64Name) && (len(n.Children) <= 2 || isWrapper(n))
}

// appendIndented appends n as JSON. newline includes the indentation of n.
func appendIndented(data []byte, n document.Node, newline string) []byte {
	if inline(n, newline[1:]) {
		return appendJSON(data, n, " ")
	}
	brackets, inner := bracketsOf(n), newline+"  "
	data = append(data, brackets[0])
	for i, child := range n.Children {
		if i > 0 {
			data = append(data, ',')
		}
		data = append(data, inner...)
		if n.Kind == document.Map {
			data = append(appendQuoted(data, child.Name), ": "...)
		}
		data = appendIndented(data, child, inner)
	}
	return append(append(data, newline...), brackets[1])
}

func bracketsOf(n document.Node) string {
	if n.Kind == document.Map {
		return "{}"
	}
	return "[]"
}

func appendCompact(data []byte, n document.Node) []byte { return appendJSON(data, n, "") }

// appendJSON appends n as one line of JSON, which is also YAML, with space after each colon and
// comma. A number keeps its spelling.
func appendJSON(data []byte, n document.Node, space string) []byte {
	switch n.Kind {
	case document.Null:
		return append(data, "null"...)
	case document.Number, document.Bool:
		return append(data, n.Text...)
	case document.Binary:
		return append(data, quote(base64.StdEncoding.EncodeToString([]byte(n.Text)))...)
	case document.Map, document.List:
		data = append(data, bracketsOf(n)[0])
		for i, child := range n.Children {
			if i > 0 {
				data = append(append(data, ','), space...)
			}
			if n.Kind == document.Map {
				data = append(append(appendQuoted(data, child.Name), ':'), space...)
			}
			data = appendJSON(data, child, space)
		}
		return append(data, bracketsOf(n)[1])
	}
	if n.Escaped { // see storedValue; such text is ASCII without quotes or backslashes
		return fmt.Appendf(data, `"\u%04x%s"`, n.Text[0], n.Text[1:])
	}
	return appendQuoted(data, n.Text)
}

// quote returns text in double quotes, for JSON and for YAML. It escapes every character that
// either format, or a terminal, would not accept.
func quote(text string) string { return string(appendQuoted(make([]byte, 0, len(text)+2), text)) }

// isPlain is set for the bytes that [quote] copies without decoding them.
var isPlain = func() (plain [256]bool) {
	for c := ' '; c <= '~'; c++ {
		plain[c] = c != '"' && c != '\\'
	}
	return plain
}()

func appendQuoted(data []byte, text string) []byte {
	data = append(data, '"')
	for {
		end := 0
		for end < len(text) && isPlain[text[end]] {
			end++
		}
		data = append(data, text[:end]...)
		if end == len(text) {
			return append(data, '"')
		}
		r, size := utf8.DecodeRuneInString(text[end:])
		text = text[end+size:]
		switch {
		case r == '"' || r == '\\':
			data = append(data, '\\', byte(r))
		case r == '\n':
			data = append(data, `\n`...)
		case r == '\r':
			data = append(data, `\r`...)
		case r == '\t':
			data = append(data, `\t`...)
		case r <= 0xffff && !unicode.IsPrint(r):
			data = fmt.Appendf(data, `\u%04x`, r)
		default:
			data = utf8.AppendRune(data, r)
		}
	}
}
