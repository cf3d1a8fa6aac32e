package main

import (
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// timeout(1) sends its signal twice.
func TestDeployPrintsItsUndoAfterRepeatedSignals(t *testing.T) {
	n, dir := clitest.StartNode(t), t.TempDir()
	clitest.Put(t, n, "status.web.1", `{"state": "pending", "digests": {"app.>": "0-00000000"}}`)
	log, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	deploy := startSelf(t, dir, func(cmd *exec.Cmd) { cmd.Stderr = log },
		"deploy", clitest.TempFile(t, "app.yaml", "k: 1"), "--prefix=app", "--rollout=status", "--server", n.NATSURL())
	wait.Eventually(t, "the deploy waits", wrote(dir, "log", "waiting for the consumers"))
	var signaling sync.WaitGroup
	signaling.Go(func() {
		for deploy.Process.Signal(syscall.SIGTERM) == nil {
		}
	})
	deploy.Wait()
	signaling.Wait()
	if !wrote(dir, "log", "to undo this")() {
		t.Errorf("the deploy printed no undo:\n%s", clitest.ReadFile(log.Name()))
	}
}
