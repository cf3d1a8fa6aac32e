//go:build released

package e2e

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/nats"
)

// TestSimultaneousUpgradesTakeTurns: three hosts with a released version are upgraded
// simultaneously while a client writes. Each gets the new binary, but never two at a time.
func TestSimultaneousUpgradesTakeTurns(t *testing.T) {
	t.Parallel()
	m := newMachines(t)
	var nodes []node
	for i := range 3 {
		nodes = append(nodes, m.start(released(t, "node"), i))
	}
	for i := range 3 {
		m.awaitReady(i)
	}
	// Each host's command signals that its node may stop, and waits until the test has replaced it.
	dir := t.TempDir()
	file := func(name string, i int) string { return filepath.Join(dir, fmt.Sprint(name, i)) }
	exists := func(path string) bool { _, err := os.Stat(path); return err == nil }
	var commands []*process
	for i := range 3 {
		commands = append(commands, start(t, filepath.Join(bin, "watchcast"), "restart", "--http", m.HTTP[i], "--",
			"sh", "-c", `touch "$0"; until [ -e "$1" ]; do sleep 0.05; done`, file("ends", i), file("replaced", i)))
	}
	w := startWriter(t, m.all())
	w.goesOn(5)
	for range nodes {
		i := -1
		eventually(t, "the next node may end", func() bool {
			for j := range nodes {
				if exists(file("ends", j)) && !exists(file("replaced", j)) {
					i = j
				}
			}
			return i >= 0
		})
		nodes[i].stop()
		w.goesOn(5)
		nodes[i] = m.start(filepath.Join(bin, "node"), i)
		m.awaitReady(i)
		for j := range nodes {
			if j != i && exists(file("ends", j)) && !exists(file("replaced", j)) {
				t.Errorf("n%d may end while n%d restarts", j+1, i+1)
			}
		}
		if err := os.WriteFile(file("replaced", i), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	for i, c := range commands {
		if code := c.exit(); code != 0 {
			t.Errorf("the command for n%d ends with code %d: %s", i+1, code, c.output())
		}
	}
	w.end()
	for key, value := range w.acknowledged() {
		if got := m.all().nats("req", "--raw", "kv.get."+key, ""); strings.TrimSpace(got) != value {
			t.Errorf("%s is %q after the upgrade, but %q was acknowledged", key, got, value)
		}
	}
}

// TestUpgradeAboveTheQuota: a store from before quotas can exceed the new default. Once an upgraded
// node is the leader, the released nodes must still get their turn.
func TestUpgradeAboveTheQuota(t *testing.T) {
	t.Parallel()
	m, watchcast := newMachines(t), filepath.Join(bin, "watchcast")
	var nodes []node
	for i := range 3 {
		nodes = append(nodes, m.start(released(t, "node"), i))
	}
	for i := range nodes {
		m.awaitReady(i)
	}
	m.all().mustPut("large", strings.Repeat("x", 4096))
	nodes[0].stop()
	m.start(filepath.Join(bin, "node"), 0, "--max-data-bytes", "4KiB")
	m.awaitReady(0)
	run(t, watchcast, "transfer", "n1", "--http", m.HTTP[0])
	if _, err := m.all().client().Put(t.Context(), "new", nil); !errors.Is(err, nats.ErrQuotaExceeded) {
		t.Fatalf("the store is not full: %v", err)
	}
	restart := start(t, watchcast, "restart", "--http", m.HTTP[1], "--", "echo", "n2 may restart")
	restart.waitFor(`n2 may restart`)
}
