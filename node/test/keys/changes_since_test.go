package keys_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestSinceAfterRestore: after a restore, kv.since returns no changes from before it, even after a
// restart.
func TestSinceAfterRestore(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "old")
	backup, _ := clustertest.BackupOf(t, n)
	known := clustertest.Put(t, n, "k", "new")
	clustertest.Put(t, n, "another", "")
	restored := clustertest.RestoreInto(t, n, backup)
	refuses := func() {
		t.Helper()
		conn := clustertest.Connect(t, n.NATSURL())
		for _, subject := range []string{"kv.since", "kv.stale.since"} {
			for _, revision := range []uint64{0, known, restored.Revision - 1} {
				_, err := listOver(t, conn, subject, "", sinceHeader(revision))
				if err == nil || !strings.HasPrefix(err.Error(), "410: ") || !strings.HasSuffix(err.Error(), fmt.Sprintf("(%d)", restored.Revision)) {
					t.Errorf("%s %d: %v; want 410 with the oldest, %d", subject, revision, err, restored.Revision)
				}
			}
			if _, err := listOver(t, conn, subject, "", sinceHeader(restored.Revision)); err != nil {
				t.Errorf("%s %d, the revision of the restore: %v", subject, restored.Revision, err)
			}
		}
		if _, err := n.Since(wait.Bounded(t), ">", known); !errors.Is(err, fsm.ErrGone) {
			t.Errorf("in-process: %v", err)
		}
	}
	refuses()
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, config)
	refuses()
}

// TestSinceAfterRestoreOnFollowers: the same for followers that received the restored state as a
// snapshot.
func TestSinceAfterRestoreOnFollowers(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, _ := clustertest.Split(t, nodes)
	backup, _ := clustertest.BackupOf(t, leader)
	known := clustertest.Put(t, leader, "k", "undone")
	restored := clustertest.RestoreInto(t, leader, backup)
	for _, n := range nodes {
		var gone *fsm.GoneError
		_, err := n.Since(wait.Bounded(t), ">", known, node.Stale(restored.Revision))
		if !errors.As(err, &gone) || gone.Oldest != restored.Revision {
			t.Errorf("%s, since %d: %v; want the changes reported as gone, with the oldest revision %d", n.ID(), known, err, restored.Revision)
		}
	}
}
