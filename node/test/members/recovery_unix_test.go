//go:build unix

package members_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// TestLostNodeDoesNotStopALoadingRecovery: a lost node returns while the first node of the new
// cluster is still reading its backup, here from a pipe, and has not counted that restore yet.
func TestLostNodeDoesNotStopALoadingRecovery(t *testing.T) {
	t.Parallel()
	old := grownConfigs(t, 3)
	c := loseQuorum(t, growWithKey(t, old), 1)[0]
	backup, err := os.ReadFile(c.FromBackup)
	if err != nil {
		t.Fatal(err)
	}
	c.FromBackup = filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(c.FromBackup, 0o600); err != nil {
		t.Fatal(err)
	}
	send := func() {
		if err := os.WriteFile(c.FromBackup, backup, 0o600); err != nil {
			t.Error(err)
		}
	}
	go send() // Start checks the backup first
	n := clustertest.Start(t, c)
	wait.Eventually(t, "n1 is elected", func() bool { return n.Leader() == "n1" })
	caller := clustertest.Inside(clustertest.Start(t, old[1])).Consensus.Auth.Describe()
	clustertest.Inside(n).Consensus.Auth.Meet(caller, transport.QueriedByPeer) // as n2 is about to do
	go send()
	if err := n.WaitReady(wait.Bounded(t)); err != nil {
		t.Fatalf("the recovery failed: %v", err)
	}
	wantServing(t, []*node.Node{n})
}
