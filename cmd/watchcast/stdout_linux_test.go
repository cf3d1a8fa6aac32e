package main

import (
	"bufio"
	"bytes"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// TestWatchEndsWithItsReader: watch | head -1 ends when head does, without another change and
// without an error message.
func TestWatchEndsWithItsReader(t *testing.T) {
	url := startNode(t)
	if code := dispatch(t.Context(), []string{"put", "k", "v", "--server", url}, &bytes.Buffer{}, &bytes.Buffer{}); code != cli.OK {
		t.Fatalf("put: exit code %d, want 0", code)
	}
	for _, args := range [][]string{{"watch", "k"}, {"watch", "k", "--json"}} {
		t.Run(strings.Join(args, " "), func(t *testing.T) {
			r, w, err := os.Pipe()
			if err != nil {
				t.Fatal(err)
			}
			var stderr bytes.Buffer
			cmd := exec.CommandContext(t.Context(), os.Args[0], append(args, "--server", url)...)
			cmd.Env = append(os.Environ(), clitest.AsProgram)
			cmd.Stdout, cmd.Stderr = w, &stderr
			if err := cmd.Start(); err != nil {
				t.Fatal(err)
			}
			w.Close()
			if line, err := bufio.NewReader(r).ReadString('\n'); err != nil || !strings.Contains(line, "v") {
				t.Errorf("printed %q, %v; want the value v", line, err)
			}
			r.Close()
			proctest.Wait(t, cmd) // ProcessState has the result
			if status := cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGPIPE || strings.Contains(stderr.String(), "print") {
				t.Errorf("watch exited with %v and stderr %q; want a silent SIGPIPE", cmd.ProcessState, &stderr)
			}
		})
	}
}

// TestWatchOntoAFullDisk: if writing the output fails, the watch exits with a one-line error.
func TestWatchOntoAFullDisk(t *testing.T) {
	url := startNode(t)
	if code := dispatch(t.Context(), []string{"put", "k", "v", "--server", url}, &bytes.Buffer{}, &bytes.Buffer{}); code != cli.OK {
		t.Fatalf("put: exit code %d, want 0", code)
	}
	full, err := os.OpenFile("/dev/full", os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer full.Close()
	var stderr bytes.Buffer
	code := dispatch(t.Context(), []string{"watch", "k", "--server", url}, full, &stderr)
	if want := "watchcast watch: cannot print: write /dev/full: no space left on device\n"; code != cli.Failed || !strings.HasSuffix(stderr.String(), want) {
		t.Errorf("exit code %d, stderr %q; want %d, %q", code, &stderr, cli.Failed, want)
	}
}
