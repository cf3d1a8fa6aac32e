// Package jsonline writes JSON for readers that split their input into lines.
package jsonline

import (
	"bytes"
	"encoding/json"
	"io"
)

// NewEncoder returns an encoder that writes each value as one line, and leaves <, > and &
// unescaped.
func NewEncoder(w io.Writer) *json.Encoder {
	encoder := json.NewEncoder(escaper{w})
	encoder.SetEscapeHTML(false)
	return encoder
}

// escaper relies on json.Encoder to write whole values, so that no character spans two writes.
type escaper struct{ w io.Writer }

func (e escaper) Write(p []byte) (int, error) {
	if _, err := e.w.Write(Escape(p)); err != nil {
		return 0, err
	}
	return len(p), nil
}

var lineBreaks = [...]struct{ raw, escaped []byte }{
	{[]byte("\u0085"), []byte(`\u0085`)},
	{[]byte("\u2028"), []byte(`\u2028`)},
	{[]byte("\u2029"), []byte(`\u2029`)},
}

// Escape escapes the characters that JSON allows in a string, but at which Python's splitlines,
// Java's Scanner and others end a line. It does not modify text, and may return it.
func Escape(text []byte) []byte {
	for _, b := range lineBreaks {
		if bytes.Contains(text, b.raw) {
			text = bytes.ReplaceAll(text, b.raw, b.escaped)
		}
	}
	return text
}
