package keyfile

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/document/documenttest"
	"github.com/watchcast/watchcast/internal/kv/form"
)

// Any map comes back, as judged by a parser other than the one under test.
func TestAnyDocumentComesBack(t *testing.T) {
	for _, library := range documenttest.Libraries {
		checked := 0
		for seed := range uint64(1000) {
			in, ok := library.Random(seed)
			if !ok {
				continue
			}
			c := Codec{Format: Format(library.Format)}
			file, err := c.Decode(in)
			if documenttest.IsRejectedOnPurpose(err) {
				continue
			} else if err != nil {
				t.Fatalf("%s, seed %d: %v in\n%s", c.Format, seed, err, in)
			}
			for _, c.Exact = range []bool{false, true} {
				out, err := c.Encode(stored(file.Entries))
				if err != nil || !library.Equal(in, out) {
					t.Fatalf("%+v, seed %d:\n%s\nwas stored as %q and came back as\n%s\n%v", c, seed, in, formatEntries(file.Entries), out, err)
				}
			}
			checked++
		}
		if checked < 800 {
			t.Errorf("%s: only %d of 1000 documents were checked", library.Format, checked)
		}
	}
}

// A line of a flat file comes back with its name, whatever its case and its percent signs.
func TestAnyLineComesBack(t *testing.T) {
	for seed := range uint64(2000) {
		random := rand.New(rand.NewPCG(seed, 1))
		draw := func(pieces ...string) (text string) {
			for range 1 + random.IntN(4) {
				text += pieces[random.IntN(len(pieces))]
			}
			return text
		}
		value := draw("a", "é", " ", "\n", "'", `"`, `\`, "$A", "#", "=", "null", "8080")
		quoted, _ := quoteEnv(value)
		property := draw("a", "B", "é", ".", " ", "=", "%", "%25", "41", "%2E", "%FF", "~")
		for format, line := range map[Format]string{
			Env:        draw("a", "B", "_b", "A0", "path", "PATH") + "=" + quoted + "\n",
			Properties: escapeProperty(property, true) + "=" + escapeProperty(value, false) + "\n",
		} {
			entries, err := Decode(format, []byte(line))
			if out, failed := (Codec{Format: format}).Encode(stored(entries)); string(out) != line {
				t.Fatalf("seed %d: %q came back as %q, %v, %v", seed, line, out, err, failed)
			}
		}
	}
}

// These files are written as a codec writes them, so they come back byte for byte.
func TestFilesComeBackVerbatim(t *testing.T) {
	for _, c := range []struct {
		format Format
		text   string
	}{
		{YAML, "a: off\nb: \"off\"\nc: 0644\nd: 40213_77015\ne: 2024-06-20\nf: True\ng: 0x1F\nh: +1\ni: .5\nj: 1e3\nk: 22:22\nl: .inf\nm: !!binary /w==\n"},
		{YAML, "a: 2001-12-14 21:59:43.10 -5\nb: 1.10\nc: 123456789012345678901234567890\nd: y\ne: \"0644\"\nf: null\ng: \"\"\n"},
		{YAML, "l:\n  - mode: 0644\n    text: \"0644\"\n  - no\n  - \"no\"\n  - \"True\"\n  - 1e-5\n  - \"8080\"\n"},
		{YAML, "\"\": 1\n\"/a%2Fb\": 2\n\"/b%252Fb\": 3\np:\n  \"\":\n    a.b: 4\nx: 5\nx.y:\n  z: 6\n"},
		{YAML, "red:\n  \"$type\": color\n  \"$value\": \"#f00\"\n"},
		{YAML, "{}\n"},
		{TOML, "a = 2024-06-20\nb = '2024-06-20'\nc = [07:32:00, '07:32:00', 1979-05-27T07:32:00Z]\nd = inf\ne = 2.0\n"},
		{Env, "NO_PROXY=a\nPATH=/bin\nTF_VAR_zone=b\nno_proxy=c\npath=d\n"},
		{Properties, "/a%2Fb=null\nlog=\"json\"\nlog.pretty=true\n"},
	} {
		entries, err := Decode(c.format, []byte(c.text))
		for _, exact := range []bool{false, true} {
			if out, failed := (Codec{Format: c.format, Exact: exact}).Encode(stored(entries)); string(out) != c.text {
				t.Errorf("%s\ncame back as\n%s\n%v, %v", c.text, out, err, failed)
			}
		}
	}
}

// Otherwise a copy through export's default format would put 0644 in quotes.
func TestBareValuesSurviveAnExportInAnotherFormat(t *testing.T) {
	const text = "a: off\nb: 0644\nc: True\nd: 2024-06-20\ne:\n  - no\n  - \"no\"\n"
	entries, _ := Decode(YAML, []byte(text))
	for _, format := range []Format{JSON, TOML} {
		exported, _ := Encode(format, stored(entries))
		copied, err := Decode(format, exported)
		if out, _ := (Codec{Format: YAML}).Encode(stored(copied)); string(out) != text {
			t.Errorf("%s\nwas synced as\n%s\n%v", exported, out, err)
		}
	}
}

func TestDecodedForms(t *testing.T) {
	for _, c := range []struct {
		format     Format
		text, want string
	}{
		{YAML, "port: 8080\nzip: '8080'\nnone:\ncache: off\n", "port=8080 json plain 1|zip=8080 string plain 2|none= json plain 3|cache=off bare plain 4"},
		{YAML, "l: [0x1F, True, .5]\nm: [no, 1]\n", `l=[31,true,0.5] json plain 1|m=["no",1] bare plain 2`},
		{TOML, "\n['example.org']\nport = 80\n", "example.org.port=80 json 2 3"},
		{JSON, `{"a": {"$value": {"b": 1}}, "c": {"$value": "null", "$type": "none"}}`, `a={"b":1} json plain 1|c=null none plain 1`},
		{JSON, `[{"key": "app/db.host", "flags": 0, "value": "MQ=="}]`, "app.db.host=1  1 1"},
		{Env, "A=1\nb=2\nc.d=3\n# key: e.f\ne_f=4\n", "A=1   1|b=2  variable 2|c.d=3   3|e.f=4   5"},
		{Properties, "a.b=1\n", "a.b=1   1"},
	} {
		entries, err := Decode(c.format, []byte(c.text))
		var got []string
		for _, e := range entries {
			got = append(got, fmt.Sprintf("%s=%s %v %v %d", e.Key, e.Value, e.Type, e.Spelling, e.Line))
		}
		if strings.Join(got, "|") != c.want {
			t.Errorf("%q gave %q, %v; want %q", c.text, got, err, c.want)
		}
	}
	checkDecoded(t, Codec{Format: YAML}, "a"+strings.Repeat(".a", form.MaxDot+1)+": 1", "error: not among the last 30")
}

// The expected keys and values are those that the binary of 0.20 stores with --typed.
func TestLegacyNotation(t *testing.T) {
	for _, c := range []struct {
		format     Format
		text, want string
	}{
		{YAML, "port: 8080\nhost: db1\nzip: '8080'\nv: 1.10\nnone:\nempty: ''\nl: [0x1F, True, .5]\n", `port=8080|host=db1|zip="8080"|v=1.10|none=null|empty=|l=[31,true,0.5]`},
		{YAML, "a: True\nb: 0x1F\nc: 1_000\nd: 2024-06-20\n", "a=true|b=31|c=1000|d=2024-06-20"},
		{JSON, `{"prometheus.io/scrape": "true", "/a%2Fb": 1, "%2E": 2, "": 3}`, `prometheus%2Eio/scrape="true"|/a%2Fb=1|%252E=2|%=3`},
		{Env, "A=1\nB='\"x\"'\nC=null\n", `A=1|B="\"x\""|C="null"`},
		{Properties, ".level=INFO\na..b=1\nc%2Ed=2\n", "%.level=INFO|a.%.b=1|c%252Ed=2"},
	} {
		entries, err := Decode(c.format, []byte(c.text))
		for i, e := range entries {
			entries[i].Key, entries[i].Value = e.LegacyKey(), e.LegacyValue()
		}
		if got := formatEntries(entries); got != c.want {
			t.Errorf("%q gave %q, %v; want %q", c.text, got, err, c.want)
		}
	}
}

// entriesOf parses "key=value|…" as keys without forms.
func entriesOf(keys string) (entries []Entry) {
	for pair := range strings.SplitSeq(keys, "|") {
		key, value, _ := strings.Cut(pair, "=")
		entries = append(entries, Entry{Key: key, Value: []byte(value)})
	}
	return entries
}

func TestKeysWithoutAForm(t *testing.T) {
	entries := entriesOf(`a=8080|b=1.10|c=null|d="x"|e={"f":1}|g={}|g.h=true`)
	for _, c := range []struct {
		codec Codec
		want  string
	}{
		{Codec{Format: YAML}, "a: 8080\nb: \"1.10\"\nc: null\nd: x\ne:\n  f: 1\ng:\n  h: true\n"},
		{Codec{Format: TOML}, "a = 8080\nb = '1.10'\nd = 'x'\n\n[e]\nf = 1\n\n[g]\nh = true\n"},
		{Codec{Format: YAML, Strings: true}, `a: "8080"
b: "1.10"
c: "null"
d: "\"x\""
e: "{\"f\":1}"
g: "{}"
g.h: "true"
`},
		{Codec{Format: YAML, Exact: true}, `a: 8080
b: "1.10"
c: {"$value": "null", "$type": "none"}
d: {"$value": "\"x\"", "$type": "none"}
e: {"$value": {"f": 1}}
g: {}
g.h: true
`},
	} {
		if data, err := c.codec.Encode(entries); string(data) != c.want {
			t.Errorf("%+v wrote\n%s\n%v; want\n%s", c.codec, data, err, c.want)
		}
	}
}

// Data from 0.20's import --typed gives the same files as it did then.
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
		{Properties, "%.level=INFO", ".level=INFO\n"},
		{YAML, "red.$value=#f00", "red: {\"$value\": \"#f00\"}\n"},
		{Properties, "a%2Eb=1|a.b=2", "error: the keys a%252Eb and a.b have the same name, a.b; omit or rename one of them"},
		{YAML, "a=1e-05|b=[2E3,1.5e+3]|c=10", "a: 1.0e-05\nb:\n  - 2.0e+3\n  - 1.5e+3\nc: 10\n"},
		{YAML, "a=1|a.b=2", "a: 1\na.b: 2\n"},
		{TOML, "a.b=[null]", `error: a.b: the value is or contains null, which TOML does not have; change it, or use .json or .yaml`},
	} {
		data, err := Codec{Format: c.format, Typed: true}.Encode(entriesOf(c.keys))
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
		{Key: "level.org%2Eexample", Value: []byte("on"), TTL: time.Minute},
		{Key: "a b%2Ec.%", Value: []byte("1")},
		{Key: "x%252E", Value: []byte("[1]")},
		{Key: "y%2F", Value: []byte("text")},
	}
	for _, format := range []Format{Env, Properties} {
		c := Codec{Format: format, Typed: true, Exact: true}
		data, err := c.Encode(entries)
		if err != nil {
			t.Fatal(err)
		}
		if file, err := c.Decode(data); err != nil || formatEntries(file.Entries) != formatEntries(entries) {
			t.Errorf("%s was read as %s, %v", data, formatEntries(file.Entries), err)
		}
	}
}
