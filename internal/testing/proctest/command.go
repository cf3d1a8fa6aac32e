package proctest

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// ResetSignals gives the processes that start afterwards the default action for SIGHUP and SIGINT.
// They would otherwise inherit that nohup ignores the first, and a script's background job the
// second. [Start] calls it.
//
// It is no init function, because a test binary that runs as the program under test must keep what
// it has inherited.
var ResetSignals = sync.OnceFunc(func() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} {
		if signal.Ignored(s) {
			signal.Notify(make(chan os.Signal, 1), s) // exec resets a caught signal, and this process still survives it
		}
	}
})

// Wait is cmd.Wait for a process that is about to exit. After [wait.Timeout], it kills the process
// and fails the test.
func Wait(t testing.TB, cmd *exec.Cmd) error {
	t.Helper()
	done := make(chan error, 1)
	go func() { done <- cmd.Wait() }()
	select {
	case err := <-done:
		return err
	case <-time.After(wait.Timeout):
		cmd.Process.Kill()
		t.Fatalf("%q did not exit and close its output within %v", cmd.Args, wait.Timeout)
		panic("unreachable")
	}
}

// runTimeout is long enough for a compiler on a busy host, and ends before the default timeout of
// go test.
const runTimeout = 8 * time.Minute

// Run is cmd.Run, but kills a process that hangs, and returns an error that names it.
func Run(cmd *exec.Cmd) error {
	cmd.WaitDelay = wait.Timeout // for children that keep the output open
	if err := cmd.Start(); err != nil {
		return err
	}
	kill := time.AfterFunc(runTimeout, func() { cmd.Process.Kill() })
	err := cmd.Wait()
	if !kill.Stop() {
		return fmt.Errorf("%q did not exit within %v", cmd.Args, runTimeout)
	}
	return err
}

// StandardOutput is [Run] for cmd.Output.
func StandardOutput(cmd *exec.Cmd) ([]byte, error) {
	var out bytes.Buffer
	cmd.Stdout = &out
	err := Run(cmd)
	return out.Bytes(), err
}

// CombinedOutput is [Run] for cmd.CombinedOutput.
func CombinedOutput(cmd *exec.Cmd) ([]byte, error) {
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	err := Run(cmd)
	return out.Bytes(), err
}
