package node

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/smalldisk"
)

// TestBackupScheduleFullDisk: a node whose disk for backups is full or missing serves on, says what is wrong, and makes
// backups again as soon as it can.
func TestBackupScheduleFullDisk(t *testing.T) {
	t.Parallel()
	disk := smalldisk.New(t, 8*mib)
	config := single(t)
	everySecond(filepath.Join(disk.Dir, "backups"))(&config)
	n := lead(t, config)
	wantFailure := func(text string) {
		t.Helper()
		eventually(t, "the status says: "+text, func() bool { return strings.Contains(n.Status().Backups.Error, text) })
		if !n.backups.failing(time.Now()) {
			t.Error("the metric does not say that backups fail")
		}
	}
	wantFailure("no such file or directory")
	disk.Fill(mib)
	if err := os.Mkdir(config.BackupDir, 0o700); err != nil {
		t.Fatal(err)
	}
	revisions := putLarge(t, n)
	wantFailure("has 1 MB left, and a backup needs 4 MB; make room there")
	wantLarge(t, n, revisions)
	disk.MakeRoom()
	eventually(t, "there is a backup", func() bool { return len(backupsIn(t, config.BackupDir)) > 0 && n.Status().Backups.Error == "" })
	if n.backups.failing(time.Now()) {
		t.Error("the metric says that backups fail")
	}
}

// TestBackupScheduleSparesData: a backup never takes the room that the node needs on the disk of its data.
func TestBackupScheduleSparesData(t *testing.T) {
	t.Parallel()
	config, disk := onDisk(t)
	everySecond(disk.Dir)(&config)
	n := lead(t, config)
	put(t, n, "k", "v")
	eventually(t, "the status says why there is no backup", func() bool {
		return strings.Contains(n.Status().Backups.Error, "with room for the log and snapshots of the node; make room there")
	})
	if all := backupsIn(t, disk.Dir); len(all) > 0 {
		t.Errorf("there is %q", all)
	}
}
