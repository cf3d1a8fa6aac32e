package test

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/smalldisk"
)

const mib = 1 << 20

// TestSmallDisk fills a node's file system, which has no reserved space. As in TestDiskFull, the
// node reports that and exits. It does not start without free space, and says so. Once there is
// space, it has all acknowledged writes. Package raftstore uses short segments to test running out
// of space for the next segment.
func TestSmallDisk(t *testing.T) {
	t.Parallel()
	const size = 100_000             // bytes of a value
	disk := smalldisk.New(t, 80*mib) // a bit more than a segment
	dir := filepath.Join(disk.Dir, "data")
	p := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	p.AwaitReady()
	conn := natstest.Connect(t, p.NATSURL(), natsgo.NoReconnect())
	disk.Thin(segmentOf(t, dir))
	disk.Fill(mib)
	acknowledged := fill(t, conn, size)
	if code := p.Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	p.WantErrorLine(`cannot write to the data directory ` + regexp.QuoteMeta(dir) + `: append to the Raft log: .*no space left on device; free up disk space, or raise the limit, then restart the node; no acknowledged write is lost`)
	if strings.Contains(p.Stderr.String(), "goroutine ") {
		t.Error("the node panicked")
	}

	disk.Fill(0)
	full := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	if code := full.Wait(); code != cli.Failed {
		t.Errorf("on a full disk: exit code %d, want %d", code, cli.Failed)
	}
	full.WantErrorLine(`data directory ` + regexp.QuoteMeta(dir) + `: .* cannot be written.*; free up disk space, or raise the limit: [^;]*no space left on device\n$`)

	disk.MakeRoom()
	again := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	again.AwaitReady()
	wantValues(t, clitest.Dial(t, again.NATSURL()), acknowledged, size)
	clitest.PutSome(t, clitest.Dial(t, again.NATSURL()), "after", 5)
}

// segmentOf returns the path of the log's only segment.
func segmentOf(t *testing.T, dir string) string {
	t.Helper()
	segments, err := filepath.Glob(filepath.Join(dir, "raft", "*.wal"))
	if err != nil || len(segments) != 1 {
		t.Fatalf("segments %v, %v; want one", segments, err)
	}
	return segments[0]
}

// TestBackupOnFullDisk: a backup that does not fit leaves no file, and does not change the one that
// it would have replaced.
func TestBackupOnFullDisk(t *testing.T) {
	t.Parallel()
	data := t.TempDir()
	n := clitest.StartProcess(t, nil, clitest.NodeArgs(data)...)
	conn := clitest.Dial(t, n.NATSURL())
	n.AwaitReady()
	putKey(t, conn, "small", "v")
	disk := smalldisk.New(t, 4*mib)
	file := filepath.Join(disk.Dir, "state.backup")
	if code, _, wrong := clitest.Run(t, "backup", file, "--http", n.HTTPAddr()); code != cli.OK {
		t.Fatalf("backup: exit code %d, stderr %q", code, wrong)
	}
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for _, key := range []string{"a", "b", "c"} {
		putKey(t, conn, key, strings.Repeat("v", 1_000_000))
	}
	disk.Fill(2 * mib)
	for _, c := range []struct {
		name string
		args []string
		left []string
	}{
		{"new", []string{"backup", filepath.Join(disk.Dir, "later.backup")}, []string{"ballast", "state.backup"}},
		{"replacing", []string{"backup", "--force", file}, []string{"ballast", "state.backup"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			code, said, wrong := clitest.Run(t, append(c.args, "--http", n.HTTPAddr())...)
			if code != cli.Failed || said != "" || !regexp.MustCompile(`^node backup: .*no space left on device\n$`).MatchString(wrong) {
				t.Errorf("backup to a full disk: exit code %d, stdout %q, stderr %q; want no space left", code, said, wrong)
			}
			wantFiles(t, disk.Dir, c.left...)
			if now, err := os.ReadFile(file); err != nil || string(now) != string(before) {
				t.Errorf("the existing file has %d bytes, %v; want still %d", len(now), err, len(before))
			}
		})
	}
	disk.MakeRoom()
	if code, _, wrong := clitest.Run(t, "backup", "--force", file, "--http", n.HTTPAddr()); code != cli.OK {
		t.Errorf("with enough space: exit code %d, stderr %q", code, wrong)
	}
	n.Kill()
	code, _, wrong := clitest.Run(t, "backup", "--force", file, "--data", data) // the copy of its log needs 64 MiB
	if code != cli.Failed || !strings.HasPrefix(wrong, "node backup: "+disk.Dir+" does not have enough space for a copy of "+data) || strings.Count(wrong, "\n") != 1 {
		t.Errorf("backup of a stopped node: exit code %d, stderr %q; want one line about the lack of space", code, wrong)
	}
	wantFiles(t, disk.Dir, "state.backup")
}
