//go:build released

package e2e

import (
	"path/filepath"
	"testing"
)

// TestClientsBesideAReleasedNode: an older node cannot list its clients, which must not look as if
// nobody watched.
func TestClientsBesideAReleasedNode(t *testing.T) {
	t.Parallel()
	m, watchcast := newMachines(t), filepath.Join(bin, "watchcast")
	m.start(released(t, "node"), 0)
	m.start(filepath.Join(bin, "node"), 1)
	m.start(filepath.Join(bin, "node"), 2)
	for i := range 3 {
		m.awaitReady(i)
	}
	for i, want := range []string{"runs an older version", "clients of n1 may be missing: it runs an older version"} {
		p := start(t, watchcast, "clients", "k", "--http", m.HTTP[i])
		if code := p.exit(); code != 1 {
			t.Errorf("clients at n%d: exit code %d; want 1", i+1, code)
		}
		mustMatch(t, "clients", p.output(), want)
	}
	run(t, watchcast, "top", "--http", m.HTTP[1])
}
