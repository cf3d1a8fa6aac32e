package main

import (
	"os"
	"os/exec"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/longtest"
)

func TestMain(m *testing.M) {
	if os.Getenv(asCounter) != "" {
		countSignals()
	}
	clitest.RunAsProgram(main)
	longtest.SetParallel(8)
	os.Exit(m.Run())
}

// startSelf starts this binary in dir, in its own process, which is stopped when the test ends. how
// may adjust the command first.
func startSelf(t *testing.T, dir string, how func(*exec.Cmd), args ...string) *clitest.Spawned {
	t.Helper()
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Dir = dir
	if how != nil {
		how(cmd)
	}
	return clitest.Spawn(t, cmd)
}

// saying sends the process's standard error to the test's output.
func saying(t *testing.T, how func(*exec.Cmd)) func(*exec.Cmd) {
	return func(cmd *exec.Cmd) {
		cmd.Stderr = t.Output()
		if how != nil {
			how(cmd)
		}
	}
}
