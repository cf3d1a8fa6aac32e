package document

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"
)

func readJSON(data []byte) error { _, err := ParseJSON(data); return err }
func readYAML(data []byte) error { _, err := ParseYAML(data); return err }
func readTOML(data []byte) error { _, err := ParseTOML(data); return err }

// Input past a limit is rejected before its values take any memory.
func TestLimitsApplyBeforeParsing(t *testing.T) {
	const listed, values, depth = "more than 1000000 values", "more than 5000000 values", "more than 10000 levels"
	const aliases, keys = "the aliases expand to more than 64 MiB", "keys or 512 MiB"
	long := strings.Repeat("a", 1000)
	for _, c := range []struct {
		read        func([]byte) error
		start, item string
		want        string
	}{
		{readJSON, `{"a":[`, "1,", listed},
		{readJSON, "[", `{"a":1},`, listed},
		{readJSON, "{ // it's \"\n", `"":1,`, values},
		{readJSON, "", "[", depth},
		{readYAML, "a:\n", "- x\n", listed},
		{readYAML, "a:\n", "  - b: |\n     x\n    c: 1\n", listed},
		{readYAML, "a: [", "it's,", listed},
		{readYAML, "a:\t[", "1,", listed},
		{readYAML, "a->:\n", " - 1\n", listed},
		{readYAML, "a: [\"x\n \",", "1,", listed},
		{readYAML, "# a\u2028a: [", "1,", listed},
		{readYAML, `{"a":[`, "1,", listed},
		{readYAML, "", "a:\r", values},
		{readYAML, "", "? a\n", values},
		{readYAML, "", "---\n", values},
		{readYAML, "", "- ", depth},
		{readYAML, "a: &a " + strings.Repeat("x", 100) + "\n", "b: *a\n", aliases},
		{readYAML, "a: &a\n- b: 1\nc: [", "*a,", aliases},
		{readJSON, `{"` + long + `":{`, `"b":1,`, keys},
		{readYAML, long + ":\n", "  b: 1\n", keys},
		{readYAML, "a: {" + long + ": {", "b: 1,", keys},
		{CountEnv, "A=it's\n", "A=\n", values},
		{CountProperties, "a=\\\\\n", "a\r", values},
	} {
		data := []byte(c.start + strings.Repeat(c.item, 1+map[string]int{listed: maxListed, aliases: maxAliasBytes / 128, keys: MaxExpandedBytes / len(long), values: MaxValues, depth: maxDepth + 1}[c.want]))
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := c.read(data)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; !strings.Contains(fmt.Sprint(err), c.want) || allocated > 1<<20 {
			t.Errorf("%q and many of %q: got %v after allocating %d bytes, want %q", c.start, c.item, err, allocated, c.want)
		}
	}
}

func TestTOMLLimits(t *testing.T) {
	for text, want := range map[string]string{
		"a = [" + strings.Repeat("1,", maxListed+1) + "]": "more than 1000000 values",
		strings.Repeat("a.", maxDepth) + "a = 1":          "more than 10000 levels",
		strings.Repeat("\n", MaxTOMLBytes+1):              "limited to 4 MiB",
	} {
		if err := readTOML([]byte(text)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%.10q: got %v, want %q", text, err, want)
		}
	}
}

func TestInputWithinTheLimitsIsNotRejected(t *testing.T) {
	items := strings.Repeat("1,", maxListed)
	long := strings.Repeat("a", 1000)
	lines := strings.Repeat("a\n", MaxValues)
	for _, c := range []struct {
		count func([]byte) error
		text  string
	}{
		{countJSON, `{"a": [` + items + `], "b": {"c": "[,"} /* [1, */}`},
		{countJSON, `{"kvs": [` + strings.Repeat(`{"key":1},`, maxListed) + "]}"},
		{countYAML, "a: [" + items + "]\nb: 1"},
		{countYAML, "a: \"\n [1," + items + `]"`},
		{countYAML, "a: &a |\n  [1," + items + "]\n"},
		{countYAML, "# [1," + items + "\na: 1"},
		{countJSON, `{"` + long + `":{` + strings.Repeat(`"b":{"c":{"$value":1,"$ttl":"1s"}},`, MaxExpandedBytes/1004) + "}}"},
		{countYAML, long + ":\n" + strings.Repeat(" b:\n  c:\n  - d: 1\n", maxListed/2) + long + "a: 1"},
		{CountEnv, "A = 'it'\\''s\n" + lines + "'"},
		{CountEnv, "A=\n" + strings.Repeat("#\n", MaxValues)},
		{CountProperties, "!\n" + lines},
		{CountProperties, strings.Repeat("\\\r\n", MaxValues+1)},
	} {
		if err := c.count([]byte(c.text)); err != nil {
			t.Errorf("%.20q: %v", c.text, err)
		}
	}
}

// Whatever the library accepts is counted as it is parsed, so no spelling escapes a limit or is
// rejected below it.
func TestYAMLCountMatchesTheLibrary(t *testing.T) {
	parts := []string{
		"a", "b c", "a: ", "a:\t", "a:\n", "- ", "-", ": ", ":", "? ", "\n", "\n", "\n ", "\n  ", "\r", "\u2028", " ", "[", "]", "[a, b]", "{", "}",
		"{a: b}", ",", `"`, `"a"`, `\`, "'", "'a'", " #", "|\n ", ">", "&x ", "!t ", "\n--- ",
	}
	random := rand.New(rand.NewPCG(1, 1))
	for range 50_000 {
		around := [][2]string{{"", ""}, {"a:\n ", "\nb: c"}, {"[", "]"}, {"{", "}"}}[random.IntN(4)]
		data := []byte(around[0])
		for range 1 + random.IntN(8) {
			data = append(data, parts[random.IntN(len(parts))]...)
		}
		data = append(data, around[1]...)
		c := newYAMLCounter(data)
		if err := c.count(); err != nil {
			t.Fatalf("%q: %v", data, err)
		}
		var want budget
		var err error
		for decoder := yaml.NewDecoder(bytes.NewReader(data)); err == nil; {
			var document yaml.Node
			if err = decoder.Decode(&document); err != nil {
				break
			}
			if root := document.Content[0]; root.Style&(yaml.LiteralStyle|yaml.FoldedStyle) != 0 || !countNodes(&want, root, false) {
				err = errors.New("not a file of keys")
			}
		}
		extra := c.values - want.values // a document marker may count
		if err == io.EOF && (c.listed != want.listed || extra < 0 || extra > bytes.Count(data, []byte("---"))) {
			t.Errorf("%q: counted %+v, want %+v", data, c.budget, want)
		}
	}
}

// An anchor covers its node and no more, so aliases cost the same before and after parsing.
func TestAliasCountMatchesTheReader(t *testing.T) {
	for _, text := range []string{
		"a: &x text\nb: 1", "a: &x 'text' # comment\nb: 1", "a: &x\nb: 1", "a: &x |\n  one\n  two\nb: 1", "a: !!str &x 1\nb: 1",
		"a: &x\n  b: 1\n  c:\n  - 2\nd: 3", "a: &x\n- 1\n- b: 2\n-c: 3", "a:\n  &x\n  b: 1\nc: 2", "a:\n- &x\n- 1", "a:\n- &x\n  b: 1\n- 2",
		"a:\n  &x b: 1\n  c: 2", "a:\n- &x b: 1\n  c: 2", "&x a: [1]", "? &x a\n: [1]", "a: &x [1, {b: 2}]\nc: 3", "a: [&x [1, 2], 3]",
		"a: {&x b: [1], c: 2}", "a: {b: &x {c: 1}}\nd: 2", "a: &y [1]\nb: &x [*y, *y]", "a: &x [&x 1, 2]", "a: &x [1]\nb: &x 2",
	} {
		data := []byte(text + "\nz: *x\n")
		var document yaml.Node
		c, r := newYAMLCounter(data), yamlReader{room: maxAliasBytes}
		if err := errors.Join(yaml.Unmarshal(data, &document), c.count()); err != nil {
			t.Fatalf("%q: %v", data, err)
		}
		if _, err := r.node(document.Content[0], false); err != nil || c.aliases.expanded != maxAliasBytes-r.room {
			t.Errorf("%q: counted %d bytes, want %d; %v", data, c.aliases.expanded, maxAliasBytes-r.room, err)
		}
	}
}

// countNodes counts the values under y. It returns false if a name is empty or no scalar.
func countNodes(b *budget, y *yaml.Node, inList bool) bool {
	inList = inList || y.Kind == yaml.SequenceNode
	for i, child := range y.Content {
		if y.Kind == yaml.MappingNode && i%2 == 0 {
			if child.Value == "" {
				return false
			}
		} else if b.spend(0, inList) != nil || !countNodes(b, child, inList) {
			return false
		}
	}
	return true
}
