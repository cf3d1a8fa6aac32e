package keyfile

import (
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
)

var linesOfValues = regexp.MustCompile(`(?m)^ +[xy]\n`)

// JSON and YAML output is nested, as most programs expect. A key whose parent has a value stays
// flat.
func TestNestedOutput(t *testing.T) {
	var entries []Entry
	for _, key := range []string{"cache", "cache.size", "db.host", "db.port", "log.file.name", "log.level", "odd.$ttl", "odd.$value"} {
		entries = append(entries, Entry{Key: key, Value: []byte("x\ny")})
	}
	for format, want := range map[Format]string{
		JSON: `{
  "cache": "x\ny",
  "cache.size": "x\ny",
  "db": {
    "host": "x\ny",
    "port": "x\ny"
  },
  "log": {
    "file": {
      "name": "x\ny"
    },
    "level": "x\ny"
  },
  "odd.$ttl": "x\ny",
  "odd.$value": "x\ny"
}
`,
		YAML: strings.ReplaceAll(`cache: V
cache.size: V
db:
  host: V
  port: V
log:
  file:
    name: V
  level: V
"odd.$ttl": V
"odd.$value": V
`, "V", "|-"),
	} {
		data, err := Encode(format, entries)
		if err != nil {
			t.Fatal(err)
		}
		text := string(data)
		if format == YAML { // without the lines of the values
			text = linesOfValues.ReplaceAllString(text, "")
		}
		if text != want {
			t.Errorf("%s is\n%s\nwant\n%s", format, text, want)
		}
	}
}

// The longest keys survive a round trip, even if every byte is escaped.
func TestLongNames(t *testing.T) {
	long := strings.Repeat("\x11", fanout.MaxKeyBytes-2)
	entries := []Entry{
		{Key: long, Value: []byte("1\n2")},
		{Key: "a." + long, Value: []byte("1")},
		{Key: long[:900] + ".b"},
		{Key: strings.Repeat("a.", fanout.MaxKeyBytes/2-1) + "a"},
	}
	for _, format := range formats[:2] {
		data, err := Encode(format, entries)
		if err != nil {
			t.Fatal(err)
		}
		if back, err := Decode(format, data); err != nil || !slices.EqualFunc(sorted(back), sorted(entries), same) {
			t.Errorf("%s: read %d keys, %v", format, len(back), err)
		}
	}
}
