package node

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/freeport"
)

// TestNewFormatWithADeadNode: the first renewal needs a format of the log that all members know. A dead node has told that it
// does.
func TestNewFormatWithADeadNode(t *testing.T) {
	t.Parallel()
	leader, others := split(t, clusterOf(t, 3))
	eventually(t, "the leader has asked the other nodes", func() bool { return len(leader.dir.Routes()) == 2 })
	stop(t, others[0])
	if err := leader.Renew(bounded(t), "none", time.Minute); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("a renewal of a key that does not exist: %v", err)
	}
}

// TestFormatAfterRestore: a restore does not take the cluster back to the format of an older backup, with which an older node
// could join. A later format than the cluster's needs members that know it.
func TestFormatAfterRestore(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	put(t, n, "k", "v")
	older, _ := backupOf(t, n)
	if err := n.Renew(bounded(t), "none", time.Minute); !errors.Is(err, fsm.ErrNotFound) {
		t.Fatal(err)
	}
	later, info := backupOf(t, n)
	restoreInto(t, n, older)
	if now := n.machine.Format(); now != info.Format || now == fsm.FirstFormat {
		t.Errorf("after the restore the format is %d; it was %d", now, info.Format)
	}

	n = founder(t, inMemory)
	if err := n.consensus.Raft.AddNonvoter("n2", raft.ServerAddress(freeport.Address(t)), 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Restore(bounded(t), bytes.NewReader(later)); !errors.Is(err, ErrOldMember) {
		t.Errorf("with a member that may be older: %v; want %v", err, ErrOldMember)
	}
}
