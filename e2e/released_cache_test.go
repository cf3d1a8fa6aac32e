//go:build released

package e2e

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// TestReleasedCacheOpens: while no node responds, this version starts from a file of format 1, and from the file of each
// release that has --cache. Such a release also starts from this version's file, so a rollback works during an outage.
func TestReleasedCacheOpens(t *testing.T) {
	t.Parallel()
	programs := []string{filepath.Join(bin, "watchcast")}
	old := released(t, "watchcast")
	help, _ := exec.Command(old, "run", "--help").Output() // the first releases have no such command
	if strings.Contains(string(help), "--cache") {
		programs = append(programs, old)
	}
	n := startNode(t, t.TempDir())
	if _, err := n.client().Put(t.Context(), "app.color", []byte("blue")); err != nil {
		t.Fatal(err)
	}
	wantBlue := func(program, file, wait string) {
		t.Helper()
		cmd := exec.Command(program, "run", "app.>", "-s", n.url, "--cache", file, "--wait", wait, "--once", "--", "printenv", "COLOR")
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		if err != nil || string(out) != "blue\n" {
			t.Errorf("%s with %s printed %q, %v; want blue", program, file, out, err)
		}
	}

	format1, err := os.ReadFile("../internal/lastgood/testdata/format1.json")
	if err != nil {
		t.Fatal(err)
	}
	files := []string{filepath.Join(t.TempDir(), "format1")}
	if err := os.WriteFile(files[0], format1, 0o600); err != nil {
		t.Fatal(err)
	}
	for _, program := range programs {
		file := filepath.Join(t.TempDir(), "keys")
		wantBlue(program, file, waitTimeout.String())
		files = append(files, file)
	}
	n.Signal(syscall.SIGSTOP)
	defer n.Signal(syscall.SIGCONT)
	for _, program := range programs {
		for _, file := range files {
			wantBlue(program, file, "10ms")
		}
	}
}
