package repotest

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/snippets"
)

var (
	codeBlock  = regexp.MustCompile(`(?ms)^ *\x60{3}.*?^ *\x60{3}$`)
	link       = regexp.MustCompile(`\]\(([^)#:\s]*)(?:#([^)\s]+))?\)`)
	heading    = regexp.MustCompile(`(?m)^#+ (.+)$`)
	notInNames = regexp.MustCompile(`[^\w\- ]`)
)

// pages returns the files of the documentation.
func pages(t *testing.T) (all []string) {
	for _, pattern := range []string{"*.md", "examples/*.md"} {
		some, err := filepath.Glob(pattern)
		if err != nil || len(some) == 0 {
			t.Fatalf("no page is %s: %v", pattern, err)
		}
		all = append(all, some...)
	}
	return append(all, snippets.Pages(t, ".")...)
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// TestIndexes checks that the nearest README.md above a page links to it.
func TestIndexes(t *testing.T) {
	t.Chdir(root)
	for _, page := range snippets.Pages(t, ".") {
		if filepath.Base(page) == "README.md" {
			continue
		}
		dir := filepath.Dir(page)
		for !slices.Contains(pages(t), filepath.Join(dir, "README.md")) {
			dir = filepath.Dir(dir)
		}
		if name := strings.TrimPrefix(page, dir+"/"); !strings.Contains(readFile(t, dir+"/README.md"), "]("+name+")") {
			t.Errorf("%s/README.md does not link to %s", dir, name)
		}
	}
}

// TestExamplesAreListed checks that the index of the examples links to each of them.
func TestExamplesAreListed(t *testing.T) {
	t.Chdir(root)
	entries, err := os.ReadDir("examples")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		if e.IsDir() && !strings.Contains(readFile(t, "examples/README.md"), "]("+e.Name()+"/") {
			t.Errorf("examples/README.md does not link to %s", e.Name())
		}
	}
}

var pageInCode = regexp.MustCompile(`\bdocs/[\w/-]+\.md\b`)

// TestPagesNamedInCode checks that the pages which comments, messages and build files refer to
// exist.
func TestPagesNamedInCode(t *testing.T) {
	t.Chdir(root)
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if path == "bin" { // holds the source of the previous release
			return fs.SkipDir
		}
		if ext := filepath.Ext(path); err != nil || ext != ".go" && ext != ".yaml" && path != "Makefile" {
			return err
		}
		for _, page := range pageInCode.FindAllString(readFile(t, path), -1) {
			if _, err := os.Stat(page); err != nil {
				t.Errorf("%s refers to %s, which does not exist", path, page)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

// TestLinks checks that every link within the documentation leads to an existing file and heading.
func TestLinks(t *testing.T) {
	t.Chdir(root)
	read := func(page string) string { return codeBlock.ReplaceAllString(readFile(t, page), "") }
	for _, page := range pages(t) {
		for _, l := range link.FindAllStringSubmatch(read(page), -1) {
			to, anchor := filepath.Join(filepath.Dir(page), l[1]), l[2]
			if l[1] == "" {
				to = page
			}
			if _, err := os.Stat(to); err != nil {
				t.Errorf("%s: %s leads nowhere", page, l[0])
				continue
			}
			if anchor == "" {
				continue
			}
			found := false
			for _, h := range heading.FindAllStringSubmatch(read(to), -1) {
				name := strings.ReplaceAll(notInNames.ReplaceAllString(strings.ToLower(h[1]), ""), " ", "-")
				found = found || name == anchor
			}
			if !found {
				t.Errorf("%s: there is no heading for %s", page, l[0])
			}
		}
	}
}

var (
	testName = regexp.MustCompile(`\bTest[A-Z]\w*`)
	testFunc = regexp.MustCompile(`(?m)^func (Test[A-Z]\w*)\(`)
	testList = regexp.MustCompile("`([\\w/]+)` ((?:Test\\w+(?:, )?)+)") // a directory, and tests in it
	goFile   = regexp.MustCompile("`([\\w./-]+/[\\w.-]+\\.go)`")
)

// TestNames: the tests and Go files that the documentation names exist.
func TestNames(t *testing.T) {
	t.Chdir(root)
	tests := make(map[string]bool) // by name, and by "directory name"
	err := filepath.WalkDir(".", func(path string, _ fs.DirEntry, err error) error {
		if path == "bin" { // holds the source of the previous release
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		code, err := os.ReadFile(path)
		for _, test := range testFunc.FindAllStringSubmatch(string(code), -1) {
			tests[test[1]] = true
			tests[filepath.ToSlash(filepath.Dir(path))+" "+test[1]] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, page := range pages(t) {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, test := range testName.FindAllString(string(text), -1) {
			if !tests[test] {
				t.Errorf("%s names %s, which does not exist", page, test)
			}
		}
		for _, list := range testList.FindAllStringSubmatch(string(text), -1) {
			for _, test := range testName.FindAllString(list[2], -1) {
				if tests[test] && !tests[list[1]+" "+test] {
					t.Errorf("%s places %s in %s, but it is in another directory", page, test, list[1])
				}
			}
		}
		for _, file := range goFile.FindAllStringSubmatch(string(text), -1) {
			if _, err := os.Stat(file[1]); err != nil {
				t.Errorf("%s names a file that does not exist: %v", page, err)
			}
		}
	}
}
