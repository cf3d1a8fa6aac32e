package keyfile

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

var formats = []Format{JSON, YAML, Env, Properties, TOML}

// specialFragments lists fragments of keys and values that are special in some format.
var specialFragments = []string{
	"a", "Z", "0", "é", "😀", " ", "  ", "\t", "\n", "\r", "\r\n", "'", `"`, "`", `\`, `\n`, "$", "${A}", "$(x)",
	"#", " #", "=", ":", ": ", "-", "- ", "|", ">", "%", "%41", "%~",
	"{", "}", "[", "]", ",", "&", "*", "!", "@", "?", "~", "null", "true", "no", "1.10", "0100",
	"\x00", "\x01", "\x7f", "\x81", "\u0085", "\u00a0", "\u2028", "\ufeff", "\ufffd", "\xff", "\xc3",
	"/", ".", "$value", "export ", "key: ", "<<",
}

func anyText() *rapid.Generator[string] {
	return rapid.Map(rapid.SliceOfN(rapid.SampledFrom(specialFragments), 0, 12), func(parts []string) string { return strings.Join(parts, "") })
}

// anyEntries draws entries whose keys have different names in every format.
func anyEntries() *rapid.Generator[[]Entry] {
	entry := rapid.Custom(func(t *rapid.T) Entry {
		return Entry{
			Key:   rapid.SampledFrom([]string{"k", "k.", "k.k", "k.k.", "header.cluster_id", "kvs"}).Draw(t, "start") + anyText().Draw(t, "key"),
			Value: []byte(anyText().Draw(t, "value")),
			TTL:   time.Duration(rapid.SampledFrom([]int64{0, 0, 1, 30e9, 1500e6}).Draw(t, "ttl")),
		}
	})
	return rapid.SliceOfNDistinct(entry, 0, 6, func(e Entry) string { name, _ := (Codec{}).EnvName(e.Key); return name })
}

func same(a, b Entry) bool { return a.Key == b.Key && a.TTL == b.TTL && bytes.Equal(a.Value, b.Value) }

// Each format decodes to the entries that it encoded, or rejects a value that it cannot represent.
func TestRoundTrip(t *testing.T) {
	for _, format := range formats {
		t.Run(string(format), rapid.MakeCheck(func(t *rapid.T) {
			entries := anyEntries().Draw(t, "entries")
			data, err := Encode(format, entries)
			if err != nil {
				if i := slices.IndexFunc(entries, func(e Entry) bool {
					return bytes.ContainsAny(e.Value, "\x00") || !bytes.Equal(e.Value, bytes.ToValidUTF8(e.Value, nil))
				}); i < 0 || format != Env && format != Properties || !strings.Contains(err.Error(), "is not text") {
					t.Fatalf("encoding failed unexpectedly: %v", err)
				}
				return
			}
			back, err := Decode(format, data)
			if format == TOML { // sorts its names
				for _, all := range [][]Entry{back, entries} {
					slices.SortFunc(all, func(a, b Entry) int { return strings.Compare(a.Key, b.Key) })
				}
			}
			if err != nil || !slices.EqualFunc(back, entries, same) {
				t.Fatalf("%s\nis read as %q, %v", data, back, err)
			}
		}))
	}
}

func TestFormatOf(t *testing.T) {
	for name, want := range map[string]Format{
		"a.JSON": JSON, "a/b.yml": YAML, ".env": Env, "app.env": Env, ".env.local": Env, "a.properties": Properties,
		".env.yaml": YAML, ".env.json": JSON, "a.toml": TOML, "a.jsonc": JSON, "a.ini": "", "env": "", "a.txt": "",
	} {
		if format, err := FormatOf(name); format != want || (err == nil) != (want != "") {
			t.Errorf("FormatOf(%q) = %q, %v, want %q", name, format, err, want)
		}
	}
}

// If two keys map to the same name, the error lists both.
func TestNameCollision(t *testing.T) {
	_, err := Encode(Env, []Entry{{Key: "db.host"}, {Key: "x"}, {Key: "db-host"}})
	if e := (*SameNameError)(nil); !errors.As(err, &e) || *e != (SameNameError{"DB_HOST", [2]string{"db.host", "db-host"}}) {
		t.Errorf("error = %v, want a SameNameError for DB_HOST", err)
	}
}
