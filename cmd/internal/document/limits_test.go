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
		{CountEnv, "A=it's\n", "A=\n", values},
		{CountProperties, "a=\\\\\n", "a\r", values},
	} {
		data := []byte(c.start + strings.Repeat(c.item, 1+map[string]int{listed: maxListed, values: MaxValues, depth: maxDepth + 1}[c.want]))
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
