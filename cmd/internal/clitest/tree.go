package clitest

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
)

// WriteTree returns a directory with files, whose paths alternate with their contents.
func WriteTree(t *testing.T, files ...string) string {
	t.Helper()
	dir := t.TempDir()
	for i := 0; i < len(files); i += 2 {
		path := filepath.Join(dir, files[i])
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		WriteFile(t, path, files[i+1])
	}
	return dir
}

// WantMatch checks that an output matches a regular expression.
func WantMatch(t *testing.T, output, pattern string) {
	t.Helper()
	if !regexp.MustCompile(pattern).MatchString(output) {
		t.Errorf("the output does not match %s:\n%s", pattern, output)
	}
}
