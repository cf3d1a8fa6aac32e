package server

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

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/protocol"

	"github.com/watchcast/watchcast/cmd/internal/cli"
)

// limitFiles limits the length of the process's files, by the kernel. That has the effect of a full
// disk, for this process only. 0 removes the limit.
func (p *process) limitFiles(bytes uint64) {
	p.t.Helper()
	limit := &unix.Rlimit{Cur: bytes, Max: unix.RLIM_INFINITY}
	if bytes == 0 {
		limit.Cur = unix.RLIM_INFINITY
	}
	if err := unix.Prlimit(p.cmd.Process.Pid, unix.RLIMIT_FSIZE, limit, nil); err != nil {
		p.t.Fatal(err)
	}
}

// TestDiskFull: a node whose log does not fit on the disk reports it and ends with an exit code of its
// own. It acknowledges no write that it has not stored. With free space it starts with all acknowledged
// writes, even if the last write was cut in the middle.
func TestDiskFull(t *testing.T) {
	t.Parallel()
	const size = 30_000 // bytes of a value
	dir := t.TempDir()
	p := startProcess(t, nil, nodeArgs(dir)...)
	p.ready()
	conn := natstest.Connect(t, p.url(), natsgo.NoReconnect())
	p.limitFiles(1<<20 + 777) // within a write to the log's segment, which has 64 MiB
	acknowledged := fill(t, conn, size)
	if code := p.exit(); code != exitItself {
		t.Errorf("exit code %d, want %d", code, exitItself)
	}
	p.oneLine(`cannot write to the data directory ` + regexp.QuoteMeta(dir) + `: append to the Raft log: .*file too large; make room there, or lift the limit, then start the node again: no acknowledged write is lost`)
	if strings.Contains(p.stderr.String(), "goroutine ") {
		t.Error("it panicked")
	}

	again := startProcess(t, nil, nodeArgs(dir)...)
	again.ready()
	wantValues(t, dial(t, again.url()), acknowledged, size)
}

// fill puts values until one is not acknowledged, and returns the revisions of the others.
func fill(t *testing.T, conn *natsgo.Conn, size int) map[string]uint64 {
	t.Helper()
	acknowledged := make(map[string]uint64)
	for i := 0; ; i++ {
		key := fmt.Sprintf("fill.%d", i)
		reply, err := conn.Request("kv.put."+key, valueOf(key, size), limit)
		if err != nil {
			if len(acknowledged) == 0 {
				t.Fatalf("nothing was acknowledged: %v", err)
			}
			return acknowledged // the node ended before it could respond
		}
		if code := reply.Header.Get("Nats-Service-Error-Code"); code != "" {
			if code != "504" && code != "503" {
				t.Errorf("the write that does not fit is answered %s %s; want 504 or 503", code, reply.Header.Get("Nats-Service-Error"))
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
		got, err := conn.Request("kv.get."+key, nil, limit)
		if err != nil {
			t.Fatal(err)
		}
		if string(got.Data) != string(valueOf(key, size)) || got.Header.Get(protocol.HeaderRev) != fmt.Sprint(revision) {
			t.Fatalf("the acknowledged write of %s at %d is lost: %d bytes, %v", key, revision, len(got.Data), got.Header)
		}
	}
	t.Logf("%d acknowledged writes are there", len(acknowledged))
}

// TestNoRoomToStart: a node that cannot start because the disk is full says so. It does not report its
// log as damaged, and does not change it.
func TestNoRoomToStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	first := startProcess(t, nil, nodeArgs(dir)...)
	first.ready()
	if _, err := dial(t, first.url()).Request("kv.put.k", []byte("v"), limit); err != nil {
		t.Fatal(err)
	}
	first.signal(os.Interrupt)
	first.exit()

	var old unix.Rlimit
	if err := unix.Prlimit(0, unix.RLIMIT_FSIZE, nil, &old); err != nil {
		t.Fatal(err)
	}
	// The shell sets the limit before the node starts.
	p := startAs(t, []string{"/bin/sh", "-c", `ulimit -f 8; exec "$@"`, "sh", os.Args[0]}, nil, nodeArgs(dir)...)
	if code := p.exit(); code != cli.Failed {
		t.Errorf("exit code %d, want %d", code, cli.Failed)
	}
	p.oneLine(`data directory ` + regexp.QuoteMeta(dir) + `: .* cannot be written; make room there, or lift the limit: .*file too large`)

	second := startProcess(t, nil, nodeArgs(dir)...)
	second.ready()
	got, err := dial(t, second.url()).Request("kv.get.k", nil, limit)
	if err != nil || string(got.Data) != "v" {
		t.Fatalf("what was written before: %v, %v", got, err)
	}
}

// TestFullDiskOfOneNode: in a cluster of three, the leader's disk is full. The leader ends and the
// others continue. No acknowledged write is lost, even when the node is back.
func TestFullDiskOfOneNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, nil)
	leader := c.leader()
	conn := c.dial()
	acknowledged := putSome(t, conn, "before", 20)
	c.nodes[leader].limitFiles(segmentUsed(t, c.dirs[leader]))
	maps.Copy(acknowledged, putSome(t, conn, "during", 20))
	if code := c.nodes[leader].exit(); code != exitItself {
		t.Errorf("exit code %d, want %d", code, exitItself)
	}
	c.nodes[leader].oneLine(`cannot write to the data directory`)
	c.restart(leader)
	c.wantAll(acknowledged)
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

// TestVoteDoesNotFit: a node that cannot store its vote or term grants no vote, and ends like one that
// cannot store an entry.
func TestVoteDoesNotFit(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3, nil)
	acknowledged := putSome(t, c.dial(), "k", 20)
	leader := c.leader()
	other := (leader + 1) % 3
	c.nodes[other].limitFiles(1)
	c.nodes[leader].kill()
	if code := c.nodes[other].exit(); code != exitItself {
		t.Errorf("exit code %d, want %d", code, exitItself)
	}
	// On a busy machine the node may still lack the last entry, and fail to store that.
	c.nodes[other].oneLine(`cannot write to the data directory .*: (store Raft's (term|vote)|append to the Raft log): .*file too large; make room there`)
	c.restart(leader)
	c.restart(other)
	c.wantAll(acknowledged)
}
