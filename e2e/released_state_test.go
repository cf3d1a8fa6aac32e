//go:build released

package e2e

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
)

// wantSameState waits until all nodes write the same backup, byte for byte.
func (m *machines) wantSameState(when string) {
	m.t.Helper()
	backups := make([]string, len(m.HTTP))
	eventually(m.t, "all nodes hold the same state "+when, func() bool {
		for i, http := range m.HTTP {
			file := filepath.Join(m.t.TempDir(), "backup")
			run(m.t, filepath.Join(bin, "watchcast"), "backup", "--stale", "--http", http, file)
			backups[i] = readFile(m.t, file)
		}
		return len(slices.Compact(backups)) == 1
	})
}

// churn makes writes that evict and purge versions, given a history budget of 8 KiB.
func (n node) churn() {
	n.t.Helper()
	for _, value := range []string{"good", "typo", "typo"} {
		n.mustPut("app.k", value)
	}
	fillForms(n, "")
	for i := range 8 {
		n.mustPut(fmt.Sprintf("junk.%d", i%2), strings.Repeat(fmt.Sprint(i), 2000))
	}
	if _, err := n.client().Delete(n.t.Context(), "junk.0", nats.Purge()); err != nil {
		n.t.Fatal(err)
	}
}

// TestVersionsDeriveTheSameState: this version and the previous release bootstrap a cluster
// together, and derive the same state from the same log, whichever of them is the leader.
func TestVersionsDeriveTheSameState(t *testing.T) {
	t.Parallel()
	m, watchcast := newMachines(t), filepath.Join(bin, "watchcast")
	for i, program := range []string{filepath.Join(bin, "node"), released(t, "node"), released(t, "node")} {
		m.start(program, i)
	}
	for i := range 3 {
		m.awaitReady(i)
	}
	run(t, watchcast, "retention", "on", "--versions", "3", "--max-bytes", "8KiB", "--http", m.HTTP[0])
	file := filepath.Join(t.TempDir(), "backup")
	run(t, watchcast, "backup", "--stale", "--http", m.HTTP[0], file)
	for leader := range 2 {
		run(t, watchcast, "transfer", fmt.Sprintf("n%d", leader+1), "--http", m.HTTP[leader])
		run(t, watchcast, "restore", file, "--http", m.HTTP[leader])
		m.all().churn()
		m.wantSameState(fmt.Sprintf("under n%d", leader+1))
	}
}
