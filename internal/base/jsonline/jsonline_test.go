package jsonline

import (
	"encoding/json"
	"strings"
	"testing"
)

func TestEncoderEscapesOnlyLineBreaks(t *testing.T) {
	const text = "<Å\u0085\u2028\u2029\\\u0085>" // the last byte of Å is also that of U+0085
	var out strings.Builder
	if err := NewEncoder(&out).Encode([]any{text, json.RawMessage("\"\u2028\u2029\"")}); err != nil {
		t.Fatal(err)
	}
	if want := `["<Å\u0085\u2028\u2029\\\u0085>","\u2028\u2029"]` + "\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}
