package backup_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestBackupDir: a backup of a stopped node's directory contains every acknowledged write, from the
// snapshot and from the log after it. The directory is not changed.
func TestBackupDir(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "snapshot", "v1")
	if err := clustertest.Inside(leader).Consensus.Raft.Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	last := clustertest.Put(t, leader, "log", "v2")
	for _, n := range append(others, leader) { // the leader last, once it has no quorum
		clustertest.Stop(t, n)
	}
	dir, scratch := clustertest.ConfigOf(leader).DataDir, t.TempDir()
	before := clustertest.DirState(t, dir)
	var out bytes.Buffer
	info, err := node.BackupDir(wait.Bounded(t), dir, scratch, &out)
	if err != nil || info.Revision < last || info.Keys != 2 || info.Term == 0 {
		t.Fatalf("backup of %+v, %v; want 2 keys at revision %d or more", info, err, last)
	}
	if checked, err := fsm.CheckBackup(bytes.NewReader(out.Bytes())); err != nil || checked != info.BackupInfo {
		t.Errorf("the written backup = %+v, %v; want %+v", checked, err, info.BackupInfo)
	}
	if !maps.Equal(before, clustertest.DirState(t, dir)) {
		t.Error("the data directory was changed")
	}
	if left, err := os.ReadDir(scratch); err != nil || len(left) > 0 {
		t.Errorf("files left: %v, %v", left, err)
	}
	other := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.RestoreInto(t, other, out.Bytes())
	for key, value := range map[string]string{"snapshot": "v1", "log": "v2"} {
		if e, err := other.Get(wait.Bounded(t), key); err != nil || string(e.Value) != value {
			t.Errorf("key %q is %q, %v; want %q", key, e.Value, err, value)
		}
	}
}

// TestBackupDirRejected: a directory without state is rejected with the reason, and no file is left
// behind.
func TestBackupDirRejected(t *testing.T) {
	t.Parallel()
	running := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, running, "k", "v")
	damaged := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, damaged, "k", "v")
	clustertest.Stop(t, damaged)
	if err := os.WriteFile(filepath.Join(clustertest.Inside(damaged).Dir.Raft(), "wal-meta.db"), []byte("damaged"), 0o600); err != nil {
		t.Fatal(err)
	}
	ended, cancel := context.WithCancelCause(context.Background())
	cancel(errStopTest)
	empty := t.TempDir()
	for _, c := range []struct {
		name string
		ctx  context.Context
		dir  string
		is   error
		says string
	}{
		{"in use", wait.Bounded(t), clustertest.ConfigOf(running).DataDir, node.ErrDataDir, "a node is using it; stop that node first"},
		{"not a node's", wait.Bounded(t), empty, node.ErrDataDir, "not the data directory of a node"},
		{"not there", wait.Bounded(t), filepath.Join(empty, "nowhere"), node.ErrDataDir, "not the data directory of a node"},
		{"damaged", wait.Bounded(t), clustertest.ConfigOf(damaged).DataDir, node.ErrCorrupt, "the Raft log in " + clustertest.Inside(damaged).Dir.Raft() + " cannot be read; use another node's directory, or the latest backup"},
		{"interrupted", ended, clustertest.ConfigOf(damaged).DataDir, errStopTest, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			scratch := t.TempDir()
			_, err := node.BackupDir(c.ctx, c.dir, scratch, io.Discard)
			if !errors.Is(err, c.is) || !strings.Contains(err.Error(), c.says) {
				t.Errorf("%v; want %v with %q", err, c.is, c.says)
			}
			if left, err := os.ReadDir(scratch); err != nil || len(left) > 0 {
				t.Errorf("files left: %v, %v", left, err)
			}
		})
	}
	if left, err := os.ReadDir(empty); err != nil || len(left) > 0 {
		t.Errorf("the backup created files in a directory that is not a node's: %v, %v", left, err)
	}
}

var errStopTest = errors.New("interrupted by the test")
