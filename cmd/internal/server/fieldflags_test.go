package server

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/node"
)

// TestFieldsHaveFlags: fieldFlags maps every field of node.Config that has a flag to flags that
// exist.
func TestFieldsHaveFlags(t *testing.T) {
	var out, errs strings.Builder
	if code := Node(t.Context(), []string{"--help"}, &out, &errs); code != cli.OK {
		t.Fatalf("--help: code %d, %s", code, errs.String())
	}
	flag := regexp.MustCompile(`--[a-z-]+`)
	known := flag.FindAllString(out.String(), -1)
	for field, flags := range fieldFlags {
		for _, name := range flag.FindAllString(flags, -1) {
			if !slices.Contains(known, name) {
				t.Errorf("fieldFlags maps %[2]s to %[1]s, but --help does not list that flag", field, name)
			}
		}
	}
	// These cannot be invalid, or flags set only parts of them.
	without := []string{"Logger", "Version", "DetailedMetrics", "Ring", "Watchers", "ProgressInterval"}
	for field := range reflect.TypeFor[node.Config]().Fields() {
		if field.IsExported() && fieldFlags[field.Name] == "" && !slices.Contains(without, field.Name) {
			t.Errorf("no flag for %s", field.Name)
		}
	}
}

// TestConfigErrorsNameFlags: configuration errors mention flags instead of fields. Other errors are
// unchanged.
func TestConfigErrorsNameFlags(t *testing.T) {
	if got := explain(errors.New("node: NATS is down")); got != "NATS is down" {
		t.Errorf("explain of an unrelated error = %q, want it unchanged apart from the prefix", got)
	}
	_, err := node.Start(t.Context(), node.Config{InMemory: true, DataDir: "ID"})
	if got, want := explain(fmt.Errorf("start: %w", err)), `--dev and --data "ID" are mutually exclusive`; got != want {
		t.Errorf("got %q, want %q; the original error is %v", got, want, err)
	}
}

// Only a ConfigError can be translated, so every other message of a node must name the flag and not
// the field.
func TestMessagesNameNoConfigFields(t *testing.T) {
	names := []string{`Config\.[A-Z]`, `[A-Z]\w+ \(--`}
	for field := range fieldFlags {
		if regexp.MustCompile(`[a-z][A-Z]|[A-Z]{2}[a-z]`).MatchString(field) { // NATS or Peers could be a plain word
			names = append(names, `\b`+field+`\b`)
		}
	}
	goName, messages := regexp.MustCompile(strings.Join(names, "|")), 0
	err := filepath.WalkDir("../../../node", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.Contains(strings.TrimPrefix(path, "../../../"), "test") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, 0)
		if err != nil {
			return err
		}
		for n := range ast.Preorder(file) {
			if s, ok := n.(*ast.BasicLit); ok && strings.Contains(s.Value, " ") {
				messages++
				if goName.MatchString(s.Value) {
					t.Errorf("%s: the message %s contains a Go name", path, s.Value)
				}
			}
		}
		return nil
	})
	if err != nil || messages == 0 {
		t.Errorf("checked %d messages: %v", messages, err)
	}
}
