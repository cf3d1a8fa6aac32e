package history_test

import (
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// Every backup of a new cluster has the history format. Restoring one must not end an upgraded cluster's
// option to roll back.
func TestRestoreDoesNotRaiseTheFormatForHistory(t *testing.T) {
	t.Parallel()
	source := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	for _, value := range []string{"1", "2"} {
		must(source.Put(wait.Bounded(t), "k", []byte(value), node.Author("ann")))(t)
	}
	backup, _ := clustertest.BackupOf(t, source)

	config := clustertest.SingleInMemory(t)
	clustertest.FirstFormat(&config)
	upgraded := clustertest.StartReady(t, config)
	restored := clustertest.RestoreInto(t, upgraded, backup)
	wantKeys(t, upgraded, map[string]string{"k": "2"})
	if format := upgraded.Status().Format; format != fsm.FirstFormat || restored.Backup.Format != fsm.HistoryFormat {
		t.Errorf("the cluster has format %d after restoring a backup of format %d", format, restored.Backup.Format)
	}
}

func TestBootstrapFromBackupFitsTheHistoryIntoTheQuota(t *testing.T) {
	t.Parallel()
	const quota = 1 << 20
	source := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	if err := source.EnableHistory(wait.Bounded(t), fsm.HistoryLimits{MaxBytes: 2 * quota}); err != nil {
		t.Fatal(err)
	}
	backup, _ := clustertest.BackupOf(t, source)

	config := clustertest.SingleInMemory(t)
	config.MaxDataBytes, config.FromBackup = quota, clustertest.WriteTemp(t, "backup", backup)
	clustertest.Put(t, clustertest.StartReady(t, config), "k", "v")
}
