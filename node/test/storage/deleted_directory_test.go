package storage_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const backupAdvice = "watchcast backup --stale"

// TestDeletedDataDirectory: the node advises a backup and keeps serving, because its memory may
// hold the only copy.
func TestDeletedDataDirectory(t *testing.T) {
	t.Parallel()
	for name, lose := range map[string]func(dir string) error{
		"the directory": os.RemoveAll,
		"only the log":  func(dir string) error { return os.RemoveAll(filepath.Join(dir, "raft")) },
		"replaced": func(dir string) error {
			return errors.Join(os.RemoveAll(dir), os.MkdirAll(filepath.Join(dir, "raft"), 0o750),
				os.WriteFile(filepath.Join(dir, "raft", "wal-meta.db"), nil, 0o640))
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.SingleWithHTTP(t)
			n := clustertest.StartReady(t, config)
			defer os.MkdirAll(config.DataDir, 0o750) // or Close fails to write its record
			// The node may create a file during the removal.
			wait.Eventually(t, "the files are deleted", func() bool { return lose(config.DataDir) == nil })
			wait.Eventually(t, "the node advises a backup, and is ready", func() bool {
				inside := clustertest.Inside(n)
				return strings.Contains(n.Status().Problem, backupAdvice) && inside.Unready() == "" && inside.Verdict().Serving && inside.Verdict().CanLead
			})
			if free := clustertest.Metric(t, n, `watchcast_disk_free_bytes\S*`); free != 0 {
				t.Errorf("the node reports %v free bytes, want 0", free)
			}
			clustertest.Put(t, n, "k", "v")
			if info, err := n.Backup(wait.Bounded(t), io.Discard, node.Stale(0)); err != nil || info.Keys != 1 {
				t.Errorf("the backup is %+v, %v; want one key", info, err)
			}
		})
	}
}

// TestMovedDataDirectory: the advised backup works without a quorum, and the problem ends when the
// directory is back.
func TestMovedDataDirectory(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 2, clustertest.ShortElectionTimeout, clustertest.NoWaitForRecord)
	clustertest.PutAtLeader(t, nodes, "k", "v")
	n, others := clustertest.Split(t, nodes)
	if err := clustertest.Inside(n).Consensus.Compact(0); err != nil {
		t.Fatal(err)
	}
	dir, away := clustertest.ConfigOf(n).DataDir, filepath.Join(t.TempDir(), "away")
	if err := os.Rename(dir, away); err != nil {
		t.Fatal(err)
	}
	clustertest.Shutdown(t, others[0])
	_, err := os.Create(filepath.Join(dir, "raft", "next.wal"))
	if err = clustertest.Inside(n).Dir.WriteFailed(err); !strings.Contains(err.Error(), "move it back") {
		t.Errorf("a failed write is reported as %q; want advice to move the log back", err)
	}
	wait.Eventually(t, "the node reports both problems", func() bool {
		problem := n.Status().Problem
		return strings.Contains(problem, backupAdvice) && strings.Contains(problem, "no leader")
	})
	if info, err := n.Backup(wait.Bounded(t), io.Discard, node.Stale(0)); err != nil || info.Keys != 1 {
		t.Errorf("the backup is %+v, %v; want one key", info, err)
	}
	if err := os.Rename(away, dir); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the advice is gone", func() bool { return !strings.Contains(n.Status().Problem, backupAdvice) })
}
