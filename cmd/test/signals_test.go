package test

import (
	"bufio"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/proctest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestStop: SIGINT and SIGTERM stop the node, which has its data after a restart.
func TestStop(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
		p := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
		conn := clitest.Dial(t, p.NATSURL())
		p.AwaitReady()
		if _, err := conn.Request("kv.put."+s.String(), []byte("kept"), wait.Timeout); err != nil {
			t.Fatal(err)
		}
		p.Signal(s)
		if code := p.Wait(); code != cli.OK {
			t.Fatalf("%v: exit code %d, want 0", s, code)
		}
	}
	p := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	conn := clitest.Dial(t, p.NATSURL())
	p.AwaitReady()
	for _, s := range []os.Signal{os.Interrupt, syscall.SIGTERM} {
		got, err := conn.Request("kv.get."+s.String(), nil, wait.Timeout)
		if err != nil || string(got.Data) != "kept" {
			t.Fatalf("get after %v = %v, %q; want kept", s, err, got.Data)
		}
	}
}

// TestNodeSurvivesClosedLogPipe: if the process that reads the node's log exits, the node keeps
// running, and a signal still stops it.
func TestNodeSurvivesClosedLogPipe(t *testing.T) {
	t.Parallel()
	read, write, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(wait.Bounded(t), os.Args[0], clitest.NodeArgs(t.TempDir())...)
	cmd.Env = append(os.Environ(), clitest.AsProgram)
	cmd.Stdout, cmd.Stderr = write, write
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	write.Close()
	for lines := bufio.NewScanner(read); ; {
		if !lines.Scan() {
			t.Fatalf("the node exited: %v", lines.Err())
		}
		if strings.HasPrefix(lines.Text(), "Ctrl-C stops") {
			break
		}
	}
	read.Close()
	cmd.Process.Signal(syscall.SIGTERM) // the node writes a log line for it
	if err := proctest.Wait(t, cmd); err != nil {
		t.Errorf("the node exited with %v; want exit code %d", err, cli.OK)
	}
}

// TestHangup: SIGHUP does not terminate the node, which logs what it reloads automatically.
func TestHangup(t *testing.T) {
	t.Parallel()
	p := clitest.StartProcess(t, nil, clitest.NodeArgs(t.TempDir())...)
	p.AwaitReady()
	p.Signal(syscall.SIGHUP)
	p.AwaitStderr(`nothing to reload: the node reloads certificates, keys and tokens automatically; other options require a restart`)
	putKey(t, clitest.Dial(t, p.NATSURL()), "k", "v")
	p.Signal(syscall.SIGTERM)
	if code := p.Wait(); code != cli.OK {
		t.Errorf("exit code %d, want 0", code)
	}
}
