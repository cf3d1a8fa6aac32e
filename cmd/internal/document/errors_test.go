package document

import (
	"fmt"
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
