package test

import (
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/fsm"
)

// TestStoppedBeforeReady: a node that shuts down before it is ready reports why, in a few lines.
// Here the end of its log was written by a newer version.
func TestStoppedBeforeReady(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	args := clitest.NodeArgs(dir)
	old := clitest.StartProcess(t, nil, args...)
	old.AwaitReady()
	putKey(t, clitest.Dial(t, old.NATSURL()), "k", "v")
	old.Signal(syscall.SIGTERM)
	old.Wait()

	meta := &metadb.BoltMetaDB{}
	log, err := wal.Open(filepath.Join(dir, "raft"), wal.WithMetaStore(meta))
	if err != nil {
		t.Fatal(err)
	}
	last, err := log.LastIndex()
	if err != nil {
		t.Fatal(err)
	}
	var entry raft.Log
	if err := log.GetLog(last, &entry); err != nil {
		t.Fatal(err)
	}
	command := fsm.Command{Op: fsm.CommandPut, Key: "k", Value: []byte("new")}.Append(nil)
	command[0] = 9 // version of the command
	if err := log.StoreLog(&raft.Log{Index: last + 1, Term: entry.Term, Type: raft.LogCommand, Data: command}); err != nil {
		t.Fatal(err)
	}
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	if err := meta.Close(); err != nil {
		t.Fatal(err)
	}

	p := clitest.StartProcess(t, nil, args...)
	if code := p.Wait(); code != exitFailed {
		t.Errorf("exit code %d, want %d", code, exitFailed)
	}
	p.WantErrorLine(`^node: data directory .*: a newer version of watchcast wrote the log entry: it has format 9, and this binary supports format 1; use the newer version\n$`)
	if said := p.Stderr.String(); strings.Count(said, "\n") > 5 || strings.Contains(said, "waiting for a leader") {
		t.Errorf("stderr %q; want only a few lines", said)
	}
}
