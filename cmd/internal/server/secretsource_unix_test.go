//go:build unix

package server

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestExposedConfigFile: a config file with a secret is a secret file. A new node does not start if
// it is exposed, and a node with data closes it.
func TestExposedConfigFile(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("/tmp", "exposed") // others may be unable to reach t.TempDir
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	file := filepath.Join(dir, "watchcast.yaml")
	write := func(text string) { // also writable, because root's readable files do not count
		if err := errors.Join(os.WriteFile(file, []byte(text), 0o600), os.Chmod(file, 0o666), os.Chmod(dir, 0o755)); err != nil {
			t.Fatal(err)
		}
	}
	raft := freeport.Address(t)
	args := append(clitest.NodeArgs(t.TempDir()), "--config", file, "--raft", raft, "--peers", "node-1="+raft, "--routes", "127.0.0.1:0")
	const secret = "cluster-secret: 0123456789abcdef"
	write(secret)
	for _, args := range [][]string{args, append([]string{"--check"}, args...)} {
		if _, said := clitest.MustRun(t, nil, cli.Usage, args...); !strings.Contains(said, file+"; run chmod o-rwx") {
			t.Errorf("%q: stderr %q, want advice to close the file", args, said)
		}
	}

	write("log-level: info")
	n := clitest.StartProcess(t, []string{"WATCHCAST_CLUSTER_SECRET=0123456789abcdef"}, args...)
	n.AwaitReady()
	n.Kill()
	write(secret)
	clitest.StartProcess(t, nil, args...).AwaitReady()
	if info, err := os.Stat(file); err != nil || info.Mode() != 0o660 {
		t.Errorf("after a restart, the file is %v, %v; want the mode 660", info, err)
	}
}
