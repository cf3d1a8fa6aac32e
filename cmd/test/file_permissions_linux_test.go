package test

import (
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// nobody is the user ID for the node if the tests run as root, to whom permissions do not apply.
const nobody = 65534

// publicDir returns a directory owned by the user nobody. Unlike with t.TempDir, that user can also
// enter its parents.
func publicDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "watchcast-test")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	if err := os.Chmod(dir, 0o755); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		if err := os.Chown(dir, nobody, nobody); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

// startAsNobody starts a node without root's privileges.
func startAsNobody(t *testing.T, args ...string) *clitest.Process {
	t.Helper()
	// The user nobody cannot reach the test binary at its original path.
	cmd := exec.Command("/proc/self/exe", args...)
	cmd.Dir = "/"
	if os.Geteuid() == 0 {
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: nobody, Gid: nobody}}
	}
	return clitest.StartCommand(t, cmd, nil)
}

// TestForbiddenDirectory: if the node may not read or write its data directory, it identifies the
// directory and says what to check. It does not report corruption. Once the permissions are fixed,
// its data is intact.
func TestForbiddenDirectory(t *testing.T) {
	t.Parallel()
	chmod := func(name string, mode os.FileMode) func(t *testing.T, dir string) {
		return func(t *testing.T, dir string) {
			path := filepath.Join(dir, name)
			info, err := os.Stat(path)
			if err != nil {
				t.Fatal(err)
			}
			if err := os.Chmod(path, mode); err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() {
				if err := os.Chmod(path, info.Mode()); err != nil {
					t.Error(err)
				}
			})
		}
	}
	dir := filepath.Join(publicDir(t), "data")
	first := startAsNobody(t, clitest.NodeArgs(dir)...)
	first.AwaitReady()
	if _, err := clitest.Dial(t, first.NATSURL()).Request("kv.put.k", []byte("v"), wait.Timeout); err != nil {
		t.Fatal(err)
	}
	first.Signal(os.Interrupt)
	first.Wait()
	for _, c := range []struct {
		name   string
		forbid func(t *testing.T, dir string)
		want   string
	}{
		{"read-only", chmod("", 0o555), `permission denied`},
		{"of somebody else", chmod("", 0), `permission denied`},
		{"log read-only", chmod("raft", 0o555), `permission denied`},
		{"log of somebody else", chmod("raft", 0), `permission denied`},
		{"metadata of somebody else", chmod("raft/wal-meta.db", 0), `permission denied`},
		{"segment of somebody else", chmod("raft/00000000000000000001-0000000000000000.wal", 0), `permission denied`},
		{"snapshots read-only", chmod("snapshots", 0o555), `permission denied`},
		{"identity of somebody else", chmod("identity", 0), `permission denied`},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.forbid(t, dir)
			p := startAsNobody(t, clitest.NodeArgs(dir)...)
			if code := p.Wait(); code != cli.Failed {
				t.Errorf("exit code %d, want %d", code, cli.Failed)
			}
			p.WantErrorLine(`^node: data directory.* ` + dir + `.*check .*owner and permissions.*` + c.want)
		})
	}
	second := startAsNobody(t, clitest.NodeArgs(dir)...)
	second.AwaitReady()
	got, err := clitest.Dial(t, second.NATSURL()).Request("kv.get.k", nil, wait.Timeout)
	if err != nil || string(got.Data) != "v" {
		t.Fatalf("get of the earlier write = %v, %v; want v", got, err)
	}
}
