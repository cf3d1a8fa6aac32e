// Package documented compares numbers in the documentation with the constants in the code.
package documented

import (
	"os"
	"strings"
	"testing"
)

// Page is a page of the documentation.
type Page struct {
	t    *testing.T
	name string
	text string // with each run of whitespace collapsed to one space
}

// Open reads a page.
func Open(t *testing.T, path string) Page {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return Page{t, path, strings.Join(strings.Fields(string(text)), " ")}
}

// Says fails the test if the page does not contain text, or if the constant does not have the
// value that text states.
func (p Page) Says(text string, constant, said any) {
	p.t.Helper()
	if !strings.Contains(p.text, text) {
		p.t.Errorf("%s does not contain %q", p.name, text)
	}
	if constant != said {
		p.t.Errorf("%s says %q, but the constant is %v, not %v", p.name, text, constant, said)
	}
}
