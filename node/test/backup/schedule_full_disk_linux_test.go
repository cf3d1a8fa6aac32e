package backup_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/smalldisk"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestBackupScheduleFullDisk: a node whose backup disk is full or missing keeps serving, reports
// the problem, and resumes backups as soon as it can.
func TestBackupScheduleFullDisk(t *testing.T) {
	t.Parallel()
	disk := smalldisk.New(t, 8*clustertest.MiB)
	config := clustertest.Single(t)
	everySecond(filepath.Join(disk.Dir, "backups"))(&config)
	n := clustertest.StartReady(t, config)
	wantFailure := func(text string) {
		t.Helper()
		wait.Eventually(t, "the status says: "+text, func() bool { return strings.Contains(n.Status().Backups.Error, text) })
		if !clustertest.Inside(n).Backups.Failing(time.Now()) {
			t.Error("the metric does not report failing backups")
		}
	}
	wantFailure("no such file or directory")
	revisions := clustertest.PutLarge(t, n) // first, or a backup of some of the keys could fit
	disk.Fill(clustertest.MiB)
	if err := os.Mkdir(config.BackupDir, 0o700); err != nil {
		t.Fatal(err)
	}
	wantFailure("has 1 MB free, but a backup needs 4 MB; free up space")
	clustertest.WantLarge(t, n, revisions)
	disk.MakeRoom()
	wait.Eventually(t, "a backup is taken", func() bool { return len(backupsIn(t, config.BackupDir)) > 0 && n.Status().Backups.Error == "" })
	if clustertest.Inside(n).Backups.Failing(time.Now()) {
		t.Error("the metric still reports failing backups")
	}
}

// TestBackupScheduleSparesData: a backup never uses the space that the node needs on its data disk.
func TestBackupScheduleSparesData(t *testing.T) {
	t.Parallel()
	config, disk := clustertest.OnSmallDisk(t)
	everySecond(disk.Dir)(&config)
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	wait.Eventually(t, "the status reports why the backup failed", func() bool {
		return strings.Contains(n.Status().Backups.Error, "including room for the node's log and snapshots; free up space")
	})
	if all := backupsIn(t, disk.Dir); len(all) > 0 {
		t.Errorf("the full disk contains the backups %q, want none", all)
	}
}
