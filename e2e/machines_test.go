//go:build degraded || released

package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// machines are the addresses and data directories of three nodes that form a cluster.
type machines struct {
	*proctest.Layout
	t *testing.T
}

func newMachines(t *testing.T) *machines { return &machines{proctest.NewLayout(t, 3), t} }

// flags returns the flags of node i.
func (m *machines) flags(i int) []string { return m.Args(i, "--cluster-secret", "example-secret") }

// start starts a node with the binary of any version.
func (m *machines) start(program string, i int, flags ...string) node {
	m.t.Helper()
	return node{start(m.t, program, append(m.flags(i), flags...)...), "nats://" + m.NATS[i]}
}

func (m *machines) awaitReady(i int) {
	m.t.Helper()
	eventually(m.t, fmt.Sprintf("n%d is ready", i+1), func() bool {
		return proctest.Run(exec.Command(filepath.Join(bin, "node"), "health", "--http", m.HTTP[i])) == nil
	})
}

// all returns a node whose clients use any of the machines.
func (m *machines) all() node {
	return node{&process{t: m.t}, "nats://" + strings.Join(m.NATS, ",nats://")}
}
