package keyfile

import (
	"slices"
	"testing"
)

// Any input is either rejected with a one-line error, or yields entries that survive a round trip.
func FuzzDecode(f *testing.F) {
	for i, text := range []string{
		`{"a": {"b": [1, null]}, "c": {"$base64": "/w==", "$ttl": "30s"}}`,
		"a: &a {b: 1}\nc:\n  <<: *a\n  d: |\n    x\n",
		"# key: a.b ttl: 30s\nexport A_B='x'\\''y' # z\nC=\"\\n\n\"\n",
		"a\\ b : c\\\n  d\\u00e9\n",
	} {
		f.Add(uint8(i), []byte(text))
	}
	f.Fuzz(func(t *testing.T, format uint8, data []byte) {
		entries, err := Decode(formats[int(format)%len(formats)], data)
		if err != nil {
			if text := err.Error(); slices.Contains([]byte(text), '\n') || text == "" {
				t.Fatalf("error = %q, want a single line", text)
			}
			return
		}
		for _, f := range []Format{JSON, YAML} {
			text, err := Codec{Format: f, Strings: true, Exact: true}.Encode(stored(entries))
			if err != nil {
				t.Fatalf("%s: %v", f, err)
			}
			if back, err := Decode(f, text); err != nil || !slices.EqualFunc(sorted(back), sorted(entries), same) {
				t.Fatalf("%q was written as\n%s\nand read as %q, %v", formatEntries(entries), text, formatEntries(back), err)
			}
		}
	})
}
