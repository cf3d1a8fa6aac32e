package test

import (
	"bytes"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestDiskFull: a node whose log does not fit on the disk reports that and exits with a distinct
// code. It acknowledges no write that it has not stored. Once there is space, it starts with all
// acknowledged writes, even if the last write was torn.
func TestDiskFull(t *testing.T) {
	t.Parallel()
	const size = 30_000 // bytes of a value
	dir := t.TempDir()
	p := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	p.AwaitReady()
	conn := natstest.Connect(t, p.NATSURL(), natsgo.NoReconnect())
	p.LimitFileSize(1<<20 + 777) // within a write to the log's segment, which has 64 MiB
	acknowledged := fill(t, conn, size)
	if code := p.Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	p.WantErrorLine(`cannot write to the data directory ` + regexp.QuoteMeta(dir) + `: append to the Raft log: .*file too large; free up disk space, or raise the limit, then restart the node; no acknowledged write is lost`)
	if strings.Contains(p.Stderr.String(), "goroutine ") {
		t.Error("the node panicked")
	}

	again := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	again.AwaitReady()
	wantValues(t, clitest.Dial(t, again.NATSURL()), acknowledged, size)
}

// fill puts values until one is not acknowledged, and returns the revisions of the others.
func fill(t *testing.T, conn *natsgo.Conn, size int) map[string]uint64 {
	t.Helper()
	acknowledged := make(map[string]uint64)
	for i := 0; ; i++ {
		key := fmt.Sprintf("fill.%d", i)
		reply, err := conn.Request("kv.put."+key, valueOf(key, size), wait.Timeout)
		if err != nil {
			if len(acknowledged) == 0 {
				t.Fatalf("nothing was acknowledged: %v", err)
			}
			return acknowledged // the node exited before it could respond
		}
		if code := reply.Header.Get("Nats-Service-Error-Code"); code != "" {
			if code != "504" && code != "503" {
				t.Errorf("the write that does not fit returned %s %s; want 504 or 503", code, reply.Header.Get("Nats-Service-Error"))
			}
			return acknowledged
		}
		if acknowledged[key], err = strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64); err != nil {
			t.Fatal(err)
		}
	}
}

func wantValues(t *testing.T, conn *natsgo.Conn, acknowledged map[string]uint64, size int) {
	t.Helper()
	for key, revision := range acknowledged {
		got, err := conn.Request("kv.get."+key, nil, wait.Timeout)
		if err != nil {
			t.Fatal(err)
		}
		if string(got.Data) != string(valueOf(key, size)) || got.Header.Get(protocol.HeaderRev) != fmt.Sprint(revision) {
			t.Fatalf("the acknowledged write of %s at %d is lost: %d bytes, %v", key, revision, len(got.Data), got.Header)
		}
	}
	t.Logf("%d acknowledged writes are there", len(acknowledged))
}

// TestNoRoomToStart: a node that cannot start because the disk is full reports that. It does not
// report its log as corrupt, and does not change it.
func TestNoRoomToStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	first.AwaitReady()
	if _, err := clitest.Dial(t, first.NATSURL()).Request("kv.put.k", []byte("v"), wait.Timeout); err != nil {
		t.Fatal(err)
	}
	first.Signal(os.Interrupt)
	first.Wait()

	var old unix.Rlimit
	if err := unix.Prlimit(0, unix.RLIMIT_FSIZE, nil, &old); err != nil {
		t.Fatal(err)
	}
	// The shell sets the limit before the node starts.
	p := clitest.StartAs(t, []string{"/bin/sh", "-c", `ulimit -f 8; exec "$@"`, "sh", os.Args[0]}, nil, clitest.NodeArgs(dir)...)
	if code := p.Wait(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	p.WantErrorLine(`data directory ` + regexp.QuoteMeta(dir) + `: .* cannot be written; free up disk space, or raise the limit: .*file too large`)

	second := clitest.StartProcess(t, nil, clitest.NodeArgs(dir)...)
	second.AwaitReady()
	got, err := clitest.Dial(t, second.NATSURL()).Request("kv.get.k", nil, wait.Timeout)
	if err != nil || string(got.Data) != "v" {
		t.Fatalf("get of the earlier write = %v, %v; want v", got, err)
	}
}

// TestLeaderDiskFull: in a cluster of three, the leader's disk fills up. The leader exits and the
// others continue. No acknowledged write is lost, even after the node rejoins.
func TestLeaderDiskFull(t *testing.T) {
	t.Parallel()
	c := clitest.StartCluster(t, 3, nil)
	leader := c.Leader()
	conn := c.Dial()
	acknowledged := clitest.PutSome(t, conn, "before", 20)
	c.Nodes[leader].LimitFileSize(segmentUsed(t, c.Dirs[leader]))
	maps.Copy(acknowledged, clitest.PutSome(t, conn, "during", 20))
	if code := c.Nodes[leader].Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	c.Nodes[leader].WantErrorLine(`cannot write to the data directory`)
	c.Restart(leader)
	c.WantAll(acknowledged)
}

// segmentUsed returns how many bytes of the log's newest segment are in use.
func segmentUsed(t *testing.T, dir string) uint64 {
	t.Helper()
	segments, err := filepath.Glob(filepath.Join(dir, "raft", "*.wal"))
	if err != nil || len(segments) != 1 {
		t.Fatalf("segments %v, %v; want one", segments, err)
	}
	file, err := os.Open(segments[0])
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	start := make([]byte, 1<<20) // more than the test has written
	if _, err := io.ReadFull(file, start); err != nil {
		t.Fatal(err)
	}
	return uint64(len(bytes.TrimRight(start, "\x00")))
}

// TestVoteDoesNotFit: a node that cannot store its vote or term grants no vote, and exits like one
// that cannot store an entry.
func TestVoteDoesNotFit(t *testing.T) {
	t.Parallel()
	c := clitest.StartCluster(t, 3, nil)
	acknowledged := clitest.PutSome(t, c.Dial(), "k", 20)
	leader := c.Leader()
	other := (leader + 1) % 3
	c.Nodes[other].LimitFileSize(1)
	c.Nodes[leader].Kill()
	if code := c.Nodes[other].Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	// On a busy host the node may still lack the last entry, and fail to store that.
	c.Nodes[other].WantErrorLine(`cannot write to the data directory .*: (store Raft's (term|vote)|append to the Raft log): .*file too large; free up disk space`)
	c.Restart(leader)
	c.Restart(other)
	c.WantAll(acknowledged)
}
