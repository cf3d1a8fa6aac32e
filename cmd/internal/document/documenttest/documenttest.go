// Package documenttest generates random documents, and compares documents with parsers other than
// those under test.
package documenttest

import (
	"encoding/json"
	"math/rand/v2"
	"reflect"
	"regexp"
	"time"

	"github.com/pelletier/go-toml/v2"
	"go.yaml.in/yaml/v3"
)

// Library reads and writes one format.
type Library struct {
	Format    string
	marshal   func(any) ([]byte, error)
	unmarshal func([]byte, any) error
	names     func([]byte) []string // in their order
}

// Libraries has one library for each nested format.
var Libraries = []Library{
	{"json", json.Marshal, json.Unmarshal, jsonNames},
	{"yaml", yaml.Marshal, yaml.Unmarshal, yamlNames},
	{"toml", toml.Marshal, toml.Unmarshal, tomlNames},
}

// Random returns the document for a seed, or false if the library cannot read what it has written.
func (l Library) Random(seed uint64) ([]byte, bool) {
	data, err := l.marshal(generator{rand.New(rand.NewPCG(seed, 1)), l.Format}.object(4))
	return data, err == nil && l.Equal(data, data)
}

// Equal reports whether two files are valid and contain the same document.
func (l Library) Equal(a, b []byte) bool {
	first, second := map[string]any{}, map[string]any{}
	return l.unmarshal(a, &first) == nil && l.unmarshal(b, &second) == nil && reflect.DeepEqual(first, second)
}

var purposeful = regexp.MustCompile(`is already set in line|contains (no-break|a byte order|the invisible|template code|a Ruby)|start a comment`)

// IsRejectedOnPurpose reports whether import rejects a random document because two entries give one
// key, or because unquoted YAML looks like a mistake.
func IsRejectedOnPurpose(err error) bool { return err != nil && purposeful.MatchString(err.Error()) }

// pieces have a meaning in some format, or in keys.
var pieces = []string{
	"a", "b", "Z", "0", "é", "😀", " ", "\t", "\n", "\r\n", "'", `"`, "`", `\`, `\n`, "$", "${A}", "#", " #", "=", ":", ": ", "-", "- ", "|", ">", "*",
	"%", "%41", "%2E", "{", "}", "[", "]", ",", "&", "!", "@", "?", "~", "\x00", "\x7f", "\u0085", "\u00a0", "\u2028", "\ufeff", "\ufffd",
	"/", ".", ".", "a.b", "$value", "$type", "$ttl", "$base64", "null", "true", "no", "1.10", "0100", "8080", "1e3", `"x"`, "[]", "{}", "2026-11-29", "0x1F",
}

// bareYAML are unquoted scalars on which parsers disagree.
var bareYAML = []string{"off", "No", "True", "0644", "0o17", "0x1F", "1_000", "+1", ".5", "1e3", "22:22", ".inf", "2024-06-20", "2024-06-20T10:00:00Z"}

type generator struct {
	*rand.Rand
	format string
}

func (g generator) text() (s string) {
	for range g.IntN(4) {
		s += pieces[g.IntN(len(pieces))]
	}
	return s
}

func (g generator) object(depth int) unsorted {
	m := unsorted{}
	for range g.IntN(5) {
		m[g.text()] = g.value(depth - 1)
	}
	return m
}

func (g generator) value(depth int) any {
	switch kind := g.IntN(10); {
	case kind == 0 && g.format != "toml":
		return nil
	case kind == 1:
		return g.IntN(2) == 0
	case kind == 2:
		return g.Int64()>>g.IntN(64) - 100
	case kind == 3:
		return []float64{0.5, -1.25, 1e-9, 6.02e23, 3}[g.IntN(5)]
	case kind == 4 && g.format == "yaml":
		return &yaml.Node{Kind: yaml.ScalarNode, Value: bareYAML[g.IntN(len(bareYAML))]}
	case kind == 4 && g.format == "toml":
		return []any{toml.LocalDate{Year: 2024, Month: 6, Day: 20}, toml.LocalTime{Hour: 7}, time.Unix(1e9, 5e8).UTC()}[g.IntN(3)]
	case kind == 5 && depth > 0:
		list := make([]any, g.IntN(4))
		for i := range list {
			list[i] = g.value(depth - 1)
		}
		return list
	case kind > 7 && depth > 0:
		return g.object(depth)
	}
	return g.text()
}
