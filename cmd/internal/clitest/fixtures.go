package clitest

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// StartNode starts a single in-memory node.
func StartNode(t *testing.T) *node.Node {
	t.Helper()
	return nodetest.Start(t)
}

// Put sets a key.
func Put(t *testing.T, n *node.Node, key, value string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), Timeout)
	defer cancel()
	if _, err := n.Put(ctx, key, []byte(value)); err != nil {
		t.Fatal(err)
	}
}

// Delete deletes a key.
func Delete(t *testing.T, n *node.Node, key string) {
	t.Helper()
	if _, err := n.Delete(t.Context(), key); err != nil {
		t.Fatal(err)
	}
}

// WriteFile writes a file.
func WriteFile(t *testing.T, path, text string) {
	t.Helper()
	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

// ReadFile returns the content of a file, or the error from reading it.
func ReadFile(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return err.Error()
	}
	return string(data)
}

// TempFile writes a file in a temporary directory, and returns its path.
func TempFile(t *testing.T, name, text string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), name)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// Fields splits a command line at its spaces, except those in the path of the temporary directory.
func Fields(line string) []string {
	const placeholder = "\uE000"
	dir := filepath.Clean(os.TempDir())
	resolved, _ := filepath.EvalSymlinks(dir)
	for _, path := range []string{dir, resolved} {
		line = strings.ReplaceAll(line, path, strings.ReplaceAll(path, " ", placeholder))
	}
	words := strings.Fields(line)
	for i, word := range words {
		words[i] = strings.ReplaceAll(word, placeholder, " ")
	}
	return words
}
