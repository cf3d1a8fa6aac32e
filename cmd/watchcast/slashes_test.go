package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
)

// TestTrailingSlashGetsHint: users of etcd and Consul learn why their directory matches nothing,
// unless it is a key.
func TestTrailingSlashGetsHint(t *testing.T) {
	t.Setenv("NATS_URL", startNode(t))
	const hint = "only dots separate tokens"
	runCommand(t, "put /services/shop/a 1")
	runCommand(t, "put /exists/ 1")
	for line, want := range map[string]bool{
		"list /services/shop/": true, "list *.shop/": true, "delete --all /services/shop/": true,
		"history /services/shop/": true, "export /services/shop/": true,
		"list /exists/": false, "list /services/shop": false, "list none.>": false,
	} {
		if _, _, stderr := runCommand(t, line); strings.Contains(stderr, hint) != want {
			t.Errorf("%s printed %q; want the hint: %v", line, stderr, want)
		}
	}
	for _, args := range [][]string{
		{"watch", "/services/shop/"},
		{"watch", "/exists/", "*.shop/", "--new"},
		{"sync", "/services/shop/", t.TempDir()},
		{"sync", "/services/shop/", filepath.Join(t.TempDir(), "shop.json")},
	} {
		command := clitest.Start(t, func(ctx context.Context, rest []string, stdout, stderr io.Writer) int {
			return dispatch(ctx, append(args[:1:1], rest...), stdout, stderr)
		}, os.Getenv("NATS_URL"), args[1:]...)
		command.AwaitStderr(`shop/"`)
		command.Cancel()
		command.Wait()
		if stderr := command.Stderr.String(); !strings.Contains(stderr, hint) || strings.Contains(stderr, "/exists/") {
			t.Errorf("%q printed %q, want a hint only for the pattern that matches nothing", args, stderr)
		}
	}
}
