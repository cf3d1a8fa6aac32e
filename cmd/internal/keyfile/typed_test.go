package keyfile

import (
	"encoding/json"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/pelletier/go-toml/v2"
	"go.yaml.in/yaml/v3"
)

// randomDocument generates values from the pieces that have a meaning in some format.
type randomDocument struct {
	*rand.Rand
	null bool
}

var typedPieces = append(slices.DeleteFunc(slices.Clone(specialFragments), func(s string) bool { return strings.ToValidUTF8(s, "") != s }),
	"%2E", "%25", "2E", "8080", "1e3", `"x"`, "[]", "{}", "$ttl", "$base64", "2026-11-29", "0x1F")

func (r randomDocument) text() (s string) {
	for range r.IntN(4) {
		s += typedPieces[r.IntN(len(typedPieces))]
	}
	return s
}

func (r randomDocument) object(depth int) map[string]any {
	m := map[string]any{}
	for range r.IntN(5) {
		if name := r.text(); name != "<<" { // the YAML library writes it unquoted, as a merge key
			m[name] = r.value(depth - 1)
		}
	}
	return m
}

func (r randomDocument) value(depth int) any {
	switch kind := r.IntN(9); {
	case kind == 0 && r.null:
		return nil
	case kind == 1:
		return r.IntN(2) == 0
	case kind == 2:
		return r.Int64()>>r.IntN(64) - 100
	case kind == 3:
		return []float64{0.5, -1.25, 1e-9, 6.02e23, 3}[r.IntN(5)]
	case kind == 4 && depth > 0:
		list := make([]any, r.IntN(4))
		for i := range list {
			list[i] = r.value(depth - 1)
		}
		return list
	case kind > 6 && depth > 0:
		return r.object(depth)
	}
	return r.text()
}

// Any map survives a typed import and sync, as judged by a parser other than the one under test.
func TestTypedRoundTrip(t *testing.T) {
	for format, library := range map[Format]struct {
		marshal   func(any) ([]byte, error)
		unmarshal func([]byte, any) error
	}{JSON: {json.Marshal, json.Unmarshal}, YAML: {yaml.Marshal, yaml.Unmarshal}, TOML: {toml.Marshal, toml.Unmarshal}} {
		c, checked := Codec{Format: format, Typed: true, ShellQuoting: true}, 0
		for seed := range uint64(2000) {
			in, err := library.marshal(randomDocument{rand.New(rand.NewPCG(seed, 1)), format != TOML}.object(4))
			want, got := map[string]any{}, map[string]any{}
			if err != nil || library.unmarshal(in, &want) != nil {
				continue // the library cannot read some of what it writes
			}
			file, err := c.Decode(in)
			if err != nil && format == YAML && strings.Contains(err.Error(), " contains ") || err != nil && strings.Contains(err.Error(), "comment") {
				continue // unquoted invisible characters and // are rejected on purpose
			}
			if err != nil {
				t.Fatalf("%s, seed %d: %v in\n%s", format, seed, err, in)
			}
			slices.SortFunc(file.Entries, func(a, b Entry) int { return strings.Compare(a.Key, b.Key) }) // as the store does
			out, err := c.Encode(file.Entries)
			if err == nil {
				err = library.unmarshal(out, &got)
			}
			if err != nil || !reflect.DeepEqual(got, want) {
				t.Fatalf("%s, seed %d:\n%s\nwas stored as %q and came back as\n%s\n%v", format, seed, in, formatEntries(file.Entries), out, err)
			}
			if again, err := c.Decode(out); err != nil || len(again.Entries) != len(file.Entries) {
				t.Fatalf("%s, seed %d: cannot import\n%s\n%v", format, seed, out, err)
			}
			checked++
		}
		if checked < 1700 {
			t.Errorf("%s: only %d of 2000 documents were checked", format, checked)
		}
	}
}

func TestTypedImport(t *testing.T) {
	for _, c := range []struct {
		format     Format
		text, want string
	}{
		{YAML, "port: 8080\nhost: db1\nzip: '8080'\nv: 1.10\nnone:\nempty: ''\nl: [0x1F, True, .5]\n", `port=8080|host=db1|zip="8080"|v=1.10|none=null|empty=|l=[31,true,0.5]`},
		{JSON, `{"prometheus.io/scrape": "true", "/a%2Fb": 1, "%2E": 2, "": 3}`, `prometheus%2Eio/scrape="true"|/a%2Fb=1|%252E=2|%=3`},
		{JSON, `{"red": {"$value": "#f00", "$type": "color"}, "s": {"$value": 1, "$ttl": "30s"}, "b": {"$base64": "/w=="}}`, "red.$value=#f00|red.$type=color|s=1 30s|b=\xff"},
		{Env, "A=1\nB='\"x\"'\n", `A=1|B="\"x\""`},
		{YAML, "debug: no\n", "error: line 1: debug: YAML parsers disagree on yes, no, on and off"},
		{YAML, "zip: 01234\n", "error: line 1: zip: a number with a leading zero"},
		{YAML, "a:\n  zips: [02891]\n", "error: line 2: a.zips: a number with a leading zero"},
		{YAML, "v: {$value: 01.10, $ttl: 30s}\n", "error: v: a number with a leading zero"},
		{YAML, "commit: 1234e56\n", "error: commit: digits around an e"},
		{YAML, "a: [.inf]\n", "error: a: JSON has no infinity"},
		{TOML, "a = nan\n", "error: a: JSON has no infinity"},
		{YAML, "a: 'no'\nzip: '01234'\nmode: 0o644\nmax: 1e6\nl: [0, 0.5, -0.5]\n", "a=no|zip=01234|mode=420|max=1e6|l=[0,0.5,-0.5]"},
		{YAML, "a: [2026-11-29]\n8080: web\non: push\n", `a=["2026-11-29"]|8080=web|on=push`},
		{YAML, "%YAML 1.2\n---\na: 1\n...\n%YAML 1.2 # again\n---\nb: !!map {c: !!seq []}\n", "a=1|b.c=[]"},
		{YAML, "a: 1\n---\na: {b: 2}\n", "error: line 1: a cannot be both a value and the map that contains a.b"},
		{Properties, "a.b=2\na=1\n", "error: line 2: a cannot be both"},
		{Env, "A=null\nB=\n", `A="null"|B=`},
		{Properties, "/a%2Fb=null\n", `/a%2Fb="null"`},
	} {
		checkDecoded(t, Codec{Format: c.format, Typed: true}, c.text, c.want)
	}
}

// A value that is set by hand gets the type that it looks like.
func TestTypedExport(t *testing.T) {
	for _, c := range []struct {
		format     Format
		keys, want string
	}{
		{YAML, `debug=false|hosts=["a",{"b":1,"c":[]}]|name=db 1|port=8081` + "\n" + `|zip="0100"`, "debug: false\nhosts:\n  - a\n  - b: 1\n    c: []\nname: \"db 1\"\nport: 8081\nzip: \"0100\"\n"},
		{JSON, "a={}|a.b=1|c=null|c.d=[1]", "{\n  \"a\": {\n    \"b\": 1\n  },\n  \"c\": {\n    \"d\": [\n      1\n    ]\n  }\n}\n"},
		{TOML, "db.port=5432|on=true", "on = true\n\n[db]\nport = 5432\n"},
		{Env, `ZIP="0100"|N=1`, "ZIP=0100\nN=1\n"},
		{Env, "A=null|B=\"null\"|C=8\n|org%2Eexample=1", "A=\nB=null\nC=8\n# path: [\"org.example\"]\nORG_EXAMPLE=1\n"},
		{Properties, "a=null|l.org%2Eexample=1|/a%2Fb=2", "a=\n# path: [\"l\",\"org.example\"]\nl.org.example=1\n/a%2Fb=2\n"},
		{Properties, "a%2Eb=1|a.b=2", "error: the keys a%252Eb and a.b have the same name, a.b; omit or rename one of them"},
		{YAML, "a=1e-05|b=[2E3,1.5e+3]|c=10", "a: 1.0e-05\nb:\n  - 2.0e+3\n  - 1.5e+3\nc: 10\n"},
		{YAML, "a=1|a.b=2", "error: a cannot be both a value and the map that contains a.b; delete one of them, or omit --typed"},
		{TOML, "a.b=[null]", `error: "a.b" is or contains null, which TOML does not have; change it, or use .json or .yaml`},
	} {
		var entries []Entry
		for pair := range strings.SplitSeq(c.keys, "|") {
			key, value, _ := strings.Cut(pair, "=")
			entries = append(entries, Entry{Key: key, Value: []byte(value)})
		}
		data, err := Codec{Format: c.format, Typed: true}.Encode(entries)
		if err != nil {
			data = []byte("error: " + err.Error())
		}
		if string(data) != c.want {
			t.Errorf("%s of %s:\n%s\nwant\n%s", c.format, c.keys, data, c.want)
		}
	}
}

// A typed .env or .properties file restores the keys that it was written from, although its names
// are flattened.
func TestTypedFlatFilesKeepTheirKeys(t *testing.T) {
	entries := []Entry{
		{Key: "level.org%2Eexample", Value: []byte(`"null"`), TTL: time.Minute},
		{Key: "a b%2Ec.%", Value: []byte("1")},
		{Key: "x%252E", Value: []byte(`"\"quoted\""`)},
		{Key: "y%2F", Value: []byte("text")},
	}
	for _, format := range []Format{Env, Properties} {
		c := Codec{Format: format, Typed: true, ShellQuoting: true}
		data, err := c.Encode(entries)
		if err != nil {
			t.Fatal(err)
		}
		if file, err := c.Decode(data); err != nil || formatEntries(file.Entries) != formatEntries(entries) {
			t.Errorf("%s was read as %s, %v", data, formatEntries(file.Entries), err)
		}
	}
}
