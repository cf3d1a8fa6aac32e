//go:build degraded || released

package e2e

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// machines are the addresses and data directories of three nodes that form a cluster.
type machines struct {
	t                              *testing.T
	dirs, raft, routes, nats, http []string
}

func newMachines(t *testing.T) *machines {
	m := &machines{t: t}
	for range 3 {
		m.dirs = append(m.dirs, t.TempDir())
		m.raft, m.routes = append(m.raft, freeport.Address(t)), append(m.routes, freeport.Address(t))
		m.nats, m.http = append(m.nats, freeport.Address(t)), append(m.http, freeport.Address(t))
	}
	return m
}

// flags returns the flags of node i.
func (m *machines) flags(i int) []string {
	var peers []string
	for i, raft := range m.raft {
		peers = append(peers, fmt.Sprintf("n%d=%s", i+1, raft))
	}
	return []string{"--id", fmt.Sprintf("n%d", i+1), "--data", m.dirs[i], "--nats", m.nats[i], "--http", m.http[i],
		"--raft", m.raft[i], "--peers", strings.Join(peers, ","),
		"--routes", m.routes[i], "--join-routes", strings.Join(m.routes, ","), "--cluster-secret", "example-secret"}
}

// start starts a node with the binary of any version.
func (m *machines) start(program string, i int, flags ...string) node {
	m.t.Helper()
	return node{start(m.t, program, append(m.flags(i), flags...)...), "nats://" + m.nats[i]}
}

func (m *machines) awaitReady(i int) {
	m.t.Helper()
	eventually(m.t, fmt.Sprintf("n%d is ready", i+1), func() bool {
		return exec.Command(filepath.Join(bin, "node"), "health", "--http", m.http[i]).Run() == nil
	})
}

// all returns a node whose clients use any of the machines.
func (m *machines) all() node {
	return node{&process{t: m.t}, "nats://" + strings.Join(m.nats, ",nats://")}
}
