package document

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
)

func TestYAMLErrorsPointToTheMistake(t *testing.T) {
	long := "server:\n"
	for i := range 200 {
		long += fmt.Sprintf("  k%d: 1\n", i)
	}
	for _, c := range []struct {
		text   string
		line   int
		advice string
	}{
		{long + "  tls:\n    cert: a\n   key: b\n", 204, "indentation"},
		{long + "  a: 1\n  b 2\n  c: 3\n", 203, "space after the colon"},
		{long + "  a: \"hidden\n  b: 1\n", 202, "closing quote"},
		{long + "  a: 1\n    b: 2\n", 203, "indentation"},
		{long + "  origin: *.example.org\n", 202, "in quotes"},
		{long + "  password: *hidden\n", 202, "in quotes"},
		{"password: !hidden x\n", 1, "in quotes"},
		{long + "  a: \x01\n", 202, "control characters"},
		{"version: @project.version@\n", 1, "in quotes"},
		{"hosts:\n- *.example.org\n", 2, "in quotes"},
		{"http: [::1]:8080\n", 1, "in quotes"},
		{"title: note: hidden\n", 1, "in quotes"},
		{"a: {{ x }}\n", 1, "in quotes"},
		{`dir: "C:\Users\ann"`, 1, "single quotes"},
		{"a:\n\tb: 1\n", 2, "not tabs"},
	} {
		_, err := ParseYAML([]byte(c.text))
		got := fmt.Sprint(err)
		if !strings.HasPrefix(got, fmt.Sprintf("line %d: ", c.line)) || !strings.Contains(got, c.advice) || strings.Contains(got, "hidden") {
			t.Errorf("%q: got %v; want line %d and %q", strings.TrimPrefix(c.text, long), err, c.line, c.advice)
		}
	}
}

// A 20 MB list is rejected before it has cost gigabytes.
func TestLargeListsAreRejectedEarly(t *testing.T) {
	list := func(start, item, end string) []byte {
		return []byte(start + strings.Repeat(item, 20<<20/len(item)) + end)
	}
	yaml := func(data []byte) (Node, error) { _, err := ParseYAML(data); return Node{}, err }
	for name, c := range map[string]struct {
		parse func([]byte) (Node, error)
		data  []byte
	}{
		"JSON":         {ParseJSON, list(`{"a":[`, "1,", "1]}")},
		"JSON records": {ParseJSON, list("[", "{},", "{}]")},
		"YAML block":   {yaml, list("a:\n", "- x\n", "")},
		"YAML maps":    {yaml, list("a:\n", "  - b: |\n     x\n    c: 1\n    d: 2\n    e: 3\n", "")},
		"YAML flow":    {yaml, list("a: [", "it's,", "1]")},
		"TOML":         {ParseTOML, list("a = [", "{},", "]")},
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := c.parse(c.data)
		runtime.ReadMemStats(&after)
		allocated := (after.TotalAlloc - before.TotalAlloc) >> 20
		if err == nil || !strings.Contains(err.Error(), "split") || allocated > 700 {
			t.Errorf("%s: got %v after allocating %d MiB, want advice to split the file and at most 700 MiB", name, err, allocated)
		}
	}
}

func TestTextIsNotCountedAsValues(t *testing.T) {
	items := strings.Repeat("1,", maxListed+1)
	for _, text := range []string{`a: "[` + items + `]"`, "a: |\n  [" + items + "]\n", "# [" + items + "\na: 1"} {
		if _, err := ParseYAML([]byte(text)); err != nil {
			t.Errorf("%.10q: %v", text, err)
		}
	}
}
