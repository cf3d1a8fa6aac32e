package backup_test

import (
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/admin/archive"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// everySecond makes a node keep backups in a directory.
func everySecond(dir string) func(*node.Config) {
	return func(c *node.Config) { c.BackupDir, c.BackupEvery = dir, time.Second }
}

const otherCluster = "00000000"

// backupsIn returns the names of the backups that the test's nodes have written to a directory,
// oldest first.
func backupsIn(t *testing.T, dir string) []string {
	t.Helper()
	return slices.DeleteFunc(clustertest.DirNames(t, dir), func(name string) bool {
		b, ok := archive.Parse(name)
		return !ok || b.Cluster == otherCluster
	})
}

// wantBackup waits for a backup in which the key k has this value, and returns its name.
func wantBackup(t *testing.T, dir, value string) (name string) {
	t.Helper()
	wait.Eventually(t, "there is a backup with k="+value, func() bool {
		all := backupsIn(t, dir)
		if len(all) == 0 {
			return false
		}
		name = all[len(all)-1]
		file, err := os.Open(filepath.Join(dir, name))
		if err != nil {
			return false // removed in the meantime
		}
		defer file.Close()
		into := clustertest.StartReady(t, clustertest.SingleInMemory(t))
		defer clustertest.Stop(t, into)
		if _, err := into.Restore(wait.Bounded(t), file); err != nil {
			t.Fatalf("restore %s: %v", name, err)
		}
		e, err := into.Get(wait.Bounded(t), "k")
		return err == nil && string(e.Value) == value
	})
	return name
}

// TestBackupSchedule: a node keeps the newest backups, and removes only its own old ones. It takes
// none while nothing changes, and its status shows that the last one is current.
func TestBackupSchedule(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	others := []string{"notes", "watchcast-2020-01-01T00-00-00Z-" + otherCluster + "-r7.backup", "watchcast-mine.backup"}
	for _, name := range others {
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	config := clustertest.Single(t)
	everySecond(dir)(&config)
	config.BackupKeep = 2
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "1")
	first := wantBackup(t, dir, "1")

	saved := n.Status().Backups.Saved
	wait.Eventually(t, "two more periods pass", func() bool { return n.Status().Backups.Saved.After(saved.Add(2 * time.Second)) })
	if s := n.Status().Backups; s.File != first || s.Error != "" || clustertest.Inside(n).Backups.Failing(time.Now()) {
		t.Errorf("without a change the status is %+v; want the file %s", s, first)
	}

	clustertest.Put(t, n, "k", "2")
	second := wantBackup(t, dir, "2")
	clustertest.Put(t, n, "k", "3")
	third := wantBackup(t, dir, "3")
	twin, _ := archive.Parse(third)
	twin.Time = twin.Time.Add(time.Second)
	if err := os.Link(filepath.Join(dir, third), filepath.Join(dir, twin.Name())); err != nil {
		t.Fatal(err)
	}
	want := append(slices.Clone(others), second, third)
	slices.Sort(want)
	wait.Eventually(t, "only the oldest backup and the duplicate are removed", func() bool { return slices.Equal(clustertest.DirNames(t, dir), want) })
}

// TestBackupScheduleInCluster: nodes with separate directories each keep a copy. Nodes that share
// one take a single backup per interval, even after the leader is lost.
func TestBackupScheduleInCluster(t *testing.T) {
	t.Parallel()
	var directories longtest.Subtests
	defer directories.Wait()
	directories.Run(t, "own", func(t *testing.T) {
		var dirs []string
		nodes := clustertest.StartCluster(t, 3, func(c *node.Config) {
			dirs = append(dirs, t.TempDir())
			everySecond(dirs[len(dirs)-1])(c)
		})
		leader, _ := clustertest.Split(t, nodes)
		clustertest.Put(t, leader, "k", "v")
		for _, n := range nodes {
			wantBackup(t, clustertest.ConfigOf(n).BackupDir, "v")
		}
	})
	directories.Run(t, "shared", func(t *testing.T) {
		dir := t.TempDir()
		nodes := clustertest.StartCluster(t, 3, everySecond(dir), clustertest.ShortElectionTimeout)
		leader, others := clustertest.Split(t, nodes)
		clustertest.Put(t, leader, "k", "1")
		wantBackup(t, dir, "1")
		clustertest.Stop(t, leader)
		leader = clustertest.AwaitLeader(t, others)
		clustertest.Put(t, leader, "k", "2")
		wantBackup(t, dir, "2")
		for _, n := range others {
			wait.Eventually(t, n.ID()+" knows the newest backup", func() bool {
				all := backupsIn(t, dir)
				return n.Status().Backups.File == all[len(all)-1]
			})
		}
		all := backupsIn(t, dir)
		for i, name := range all[1:] {
			before, _ := archive.Parse(all[i])
			if b, _ := archive.Parse(name); b.Time.Sub(before.Time) < time.Second || b.Revision == before.Revision {
				t.Errorf("%s and %s belong to the same period or revision", all[i], name)
			}
		}
	})
}

// TestBackupScheduleAfterRestart: a restart does not reset the interval. The files determine when
// the next backup is due.
func TestBackupScheduleAfterRestart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	config := clustertest.Single(t)
	config.BackupDir = dir
	n := clustertest.StartReady(t, config)
	wait.Eventually(t, "the schedule finds nothing to save", func() bool { return !n.Status().Backups.Saved.IsZero() })
	if all := backupsIn(t, dir); len(all) > 0 {
		t.Errorf("a new cluster without keys has the backup %q, which looks newer than those of a cluster to restore", all)
	}
	clustertest.Put(t, n, "k", "first")
	wait.Eventually(t, "a backup is taken promptly", func() bool { return len(backupsIn(t, dir)) == 1 })
	first, _ := archive.Parse(backupsIn(t, dir)[0])
	clustertest.Put(t, n, "k", "v")
	clustertest.Stop(t, n)

	n = clustertest.StartReady(t, config)
	wait.Eventually(t, "the status lists the existing backup", func() bool { return n.Status().Backups.File == first.Name() })
	if due := clustertest.Inside(n).Backups.Due(); !due.Equal(first.Time.Add(time.Hour)) {
		t.Errorf("the next backup is due at %v, want an hour after the last one at %v", due, first.Time)
	}
	clustertest.Stop(t, n)

	older := first
	older.Time = first.Time.Add(-time.Hour)
	if err := os.Rename(filepath.Join(dir, first.Name()), filepath.Join(dir, older.Name())); err != nil {
		t.Fatal(err)
	}
	clustertest.StartReady(t, config)
	wantBackup(t, dir, "v")
}
