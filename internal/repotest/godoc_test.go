package repotest

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// TestConstructorsAreListedUnderTheirTypes: readers look for a package's entry point next to its
// type. If any struct embeds error, or a package variable is declared with that type, go doc takes
// error for a type of the package. It then no longer lists a function that returns (*T, error)
// under T.
func TestConstructorsAreListedUnderTheirTypes(t *testing.T) {
	t.Chdir(root)
	for _, want := range []struct{ pkg, typ, constructor string }{
		{"nats", "Client", "Dial"},
		{"node", "Node", "Start"},
	} {
		listed := slices.ContainsFunc(readDoc(t, want.pkg).Types, func(typ *doc.Type) bool {
			return typ.Name == want.typ && slices.ContainsFunc(typ.Funcs, func(f *doc.Func) bool { return f.Name == want.constructor })
		})
		if !listed {
			t.Errorf("go doc ./%s does not list %s under %s; look for a struct that embeds error, or for var NAME error", want.pkg, want.constructor, want.typ)
		}
	}
}

// readDoc returns the documentation of the package in dir.
func readDoc(t *testing.T, dir string) *doc.Package {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	positions := token.NewFileSet()
	var files []*ast.File
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := parser.ParseFile(positions, name, nil, parser.ParseComments)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	pkg, err := doc.NewFromFiles(positions, files, module+dir, doc.AllDecls) // as the command does
	if err != nil {
		t.Fatal(err)
	}
	return pkg
}
