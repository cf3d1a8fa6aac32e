package keyfile

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/kv/form"
	"github.com/watchcast/watchcast/internal/kv/typed"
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

// specialValues are whole values that some format would respell.
var specialValues = []string{
	"null", "true", "True", "off", "8080", "8080\n", "-0", "1.10", "1e3", "1e+21", "0x1F", "0644", "12345678901234567890", "2024-06-20", `"8080"`,
	"{}", "[]", "[1, 2]", `[null]`, `["off","\u006ff"]`, `{"b":1,"a":1.10}`, `{"a":1,"a":2}`, `{"$value":1,"$ttl":"1s"}`, `{"$base64":"/w=="}`,
}

func anyText() *rapid.Generator[string] {
	return rapid.Map(rapid.SliceOfN(rapid.SampledFrom(specialFragments), 0, 12), func(parts []string) string { return strings.Join(parts, "") })
}

// anyEntries draws entries whose keys have different names in every format.
func anyEntries() *rapid.Generator[[]Entry] {
	entry := rapid.Custom(func(t *rapid.T) Entry {
		return Entry{
			Key:   rapid.SampledFrom([]string{"k", "k.", "k.k", "k.k.", "header.cluster_id", "kvs"}).Draw(t, "start") + anyText().Draw(t, "key"),
			Value: []byte(rapid.OneOf(anyText(), rapid.SampledFrom(specialValues)).Draw(t, "value")),
			Form:  form.Form{Type: rapid.SampledFrom([]form.Type{0, 0, form.String, form.JSON, form.Bare}).Draw(t, "type")},
			TTL:   time.Duration(rapid.SampledFrom([]int64{0, 0, 1, 30e9, 1500e6}).Draw(t, "ttl")),
		}
	})
	return rapid.SliceOfNDistinct(entry, 0, 6, func(e Entry) string { return EnvName(e.Key, 0) }).Filter(func(all []Entry) bool {
		return !slices.ContainsFunc(all, func(e Entry) bool { // an imported null or {} gives way to the keys under it
			return e.Type != 0 && typed.Plain.Read(e.Value, e.Type).IsPlaceholder() &&
				slices.ContainsFunc(all, func(under Entry) bool { return strings.HasPrefix(under.Key, e.Key+".") })
		})
	})
}

func same(a, b Entry) bool { return a.Key == b.Key && a.TTL == b.TTL && bytes.Equal(a.Value, b.Value) }

func sorted(entries []Entry) []Entry {
	return slices.SortedFunc(slices.Values(entries), func(a, b Entry) int { return strings.Compare(a.Key, b.Key) })
}

// stored returns decoded entries as a store would list them.
func stored(entries []Entry) []Entry {
	entries = sorted(entries)
	for i, e := range entries {
		entries[i].Form = e.Over(form.Form{}, e.Value)
	}
	return entries
}

// syncJSON returns how each entry reads on its own.
func syncJSON(t *rapid.T, entries []Entry) (all string) {
	for _, e := range sorted(entries) {
		data, err := Codec{Format: JSON}.Encode([]Entry{{Key: "k", Value: e.Value, Form: form.Form{Type: e.Type}}})
		if err != nil {
			t.Fatal(err)
		}
		all += string(data)
	}
	return all
}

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
			if err != nil || !slices.EqualFunc(sorted(back), sorted(entries), same) {
				t.Fatalf("%q was written as\n%s\nand read as %q, %v", formatEntries(entries), data, formatEntries(back), err)
			}
			if before, after := syncJSON(t, entries), syncJSON(t, stored(back)); format != Env && format != Properties && before != after {
				t.Fatalf("%s\nreads as\n%s\nwant\n%s", data, after, before)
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
