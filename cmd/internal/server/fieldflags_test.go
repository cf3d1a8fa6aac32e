package server

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/node"
)

// TestFieldsHaveFlags: fieldFlags has existing flags for each field of node.Config, except those
// without a flag.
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
				t.Errorf("fieldFlags has %[2]s for %[1]s, which --help does not have", field, name)
			}
		}
	}
	// These cannot be wrong, or flags set parts of them.
	without := []string{"Logger", "Version", "DetailedMetrics", "Ring", "Watchers", "ProgressInterval"}
	for field := range reflect.TypeFor[node.Config]().Fields() {
		if field.IsExported() && fieldFlags[field.Name] == "" && !slices.Contains(without, field.Name) {
			t.Errorf("no flag for %s", field.Name)
		}
	}
}

// TestExplained: errors of the configuration name flags in place of fields. Others stay as they are.
func TestExplained(t *testing.T) {
	if got := explain(errors.New("node: NATS is down")); got != "NATS is down" {
		t.Errorf("another error: %q", got)
	}
	_, err := node.Start(t.Context(), node.Config{InMemory: true, DataDir: "ID"})
	if got, want := explain(fmt.Errorf("start: %w", err)), `--dev and --data "ID" are mutually exclusive`; got != want {
		t.Errorf("%q; want %q, of: %v", got, want, err)
	}
}
