package node

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

// TestLogIsBounded: a log with few but large entries is compacted. The node restarts from the snapshot
// without announcing a loss.
func TestLogIsBounded(t *testing.T) {
	t.Parallel()
	config := single(t)
	config.MaxLogBytes = consensus.MinLogBytes
	n := lead(t, config)
	value := strings.Repeat("x", 64<<10)
	var last uint64
	for i := range 400 {
		last = put(t, n, fmt.Sprintf("k.%d", i%4), value)
	}
	c := n.consensus.Store
	// Includes entries that arrive while a snapshot is written.
	const few = consensus.MinTrailing + 3*consensus.MinLogBytes/(64<<10)
	eventually(t, "the log is short", func() bool {
		first, err := c.Log.FirstIndex()
		return err == nil && last-first < few
	})
	list, err := c.Snapshots().List()
	if err != nil || len(list) == 0 {
		t.Fatalf("snapshots are %v, %v", list, err)
	}
	eventually(t, "no snapshot is due", func() bool { log := n.Status().Log; return log.Weight < log.Limit })
	if log := n.Status().Log; log.Limit != max(consensus.MinLogBytes, 2*log.Snapshot) || log.Snapshot < int64(4*len(value)) {
		t.Errorf("the node says that the log is %+v; the snapshot has 4 values of %d bytes", log, len(value))
	}
	stop(t, n)
	n = start(t, config)
	published := subscribe(t, connect(t, n.NATSURL()), ">")
	waitReady(t, n)
	wantValue(t, n, "k.3", value, last)
	published.silentUntilBeacon()
	published.noResets()
}

// TestDroppedEntriesAreGone: entries that were compacted are not sent to a follower, even if a file of
// the log still has them.
func TestDroppedEntriesAreGone(t *testing.T) {
	t.Parallel()
	onDiskAndInMemory(t, func(t *testing.T, adjust func(*Config)) {
		config := single(t)
		adjust(&config)
		n := lead(t, config)
		for range 5 {
			put(t, n, "k", "v")
		}
		if err := n.consensus.Compact(2); err != nil {
			t.Fatal(err)
		}
		first, err := n.consensus.Store.Log.FirstIndex()
		if err != nil || first < 3 {
			t.Fatalf("the log begins at %d, %v", first, err)
		}
		for index := range first + 1 {
			var l raft.Log
			if err := n.consensus.Store.Log.GetLog(index, &l); errors.Is(err, raft.ErrLogNotFound) != (index < first) {
				t.Errorf("entry %d of a log that begins at %d: %v", index, first, err)
			}
		}
	})
}

// snapshotBegun waits until a node starts a snapshot, and returns a channel for its result.
func snapshotBegun(t *testing.T, n *Node) (ended <-chan error) {
	t.Helper()
	result := make(chan error, 1)
	go func() { result <- n.consensus.Raft.Snapshot().Error() }()
	eventually(t, "a snapshot is being made", func() bool {
		list, err := datadir.Named(n.dir.Snapshots(), "", raftstore.UnfinishedSuffix)
		return err == nil && len(list) == 1
	})
	return result
}

// TestSnapshotWaitsForTheRecord: a snapshot waits some time for the record of published events. If the
// node closes before that, the log keeps the entries.
func TestSnapshotWaitsForTheRecord(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests // each Close waits 4 s for events that cannot be published
	defer cases.Wait()
	cases.Run(t, "closed before that", func(t *testing.T) {
		config := single(t)
		config.tuning.RecordPatience = time.Hour
		n := lead(t, config)
		n.broker.Close() // stops publishing
		last := put(t, n, "k", "v")
		ended := snapshotBegun(t, n)
		n.Close() // returns an error about unpublished events
		if err := within(t, "the snapshot", func() error { return <-ended }); err == nil {
			t.Error("a snapshot is whole though what it has was not announced")
		}
		if got := record(t, config).Revision; got >= last {
			t.Fatalf("recorded %d, want less than %d", got, last)
		}
		if list, err := n.consensus.Store.Snapshots().List(); err != nil || len(list) > 0 {
			t.Errorf("snapshots are %v, %v; want none", list, err)
		}
	})
	cases.Run(t, "given up", func(t *testing.T) {
		config := single(t)
		config.tuning.RecordPatience = time.Millisecond
		n := lead(t, config)
		n.broker.Close()
		put(t, n, "k", "w")
		takeSnapshot(t, n)
		n.Close()
	})
}

// TestSnapshotIsGivenUp: when the node closes, a running snapshot is cancelled, whatever its size and
// whether or not its events were published.
func TestSnapshotIsGivenUp(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	var last uint64
	for i := range 8 {
		last = put(t, n, fmt.Sprintf("k.%d", i), strings.Repeat("x", 200<<10))
	}
	eventually(t, "all is announced", func() bool { known, _ := n.publishing.Record.Get(); return known.Revision >= last })
	asked, over := 0, n.consensus.Compaction.Over
	n.consensus.Compaction.Over = func() error {
		if asked++; asked == 3 {
			go n.Close()
			<-n.life.Context().Done()
		}
		return over()
	}
	if err := n.consensus.Raft.Snapshot().Error(); err == nil || !strings.Contains(err.Error(), ErrClosed.Error()) {
		t.Errorf("error is %v; want that the node closes", err)
	}
	if files, err := os.ReadDir(n.dir.Snapshots()); err != nil || len(files) > 0 {
		t.Errorf("snapshots are %v, %v; want none", files, err)
	}
	if asked != 3 {
		t.Errorf("it went on until it had looked %d times; want 3", asked)
	}
}

// TestRestoreBesideSnapshot: a backup is restored while a snapshot waits for the record. The leader can
// send the restored state to a node that was stopped.
func TestRestoreBesideSnapshot(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3, func(c *Config) { c.tuning.RecordPatience = time.Hour })
	leader, others := split(t, nodes)
	put(t, leader, "in.backup", "v")
	backup, _ := backupOf(t, leader)
	down := others[0]
	stop(t, down)
	for i := range 20 {
		put(t, leader, fmt.Sprintf("k.%d", i%4), "x")
	}
	leader.broker.Publisher.Close() // stops publishing
	put(t, leader, "not.announced", "x")
	ended := snapshotBegun(t, leader)
	restoreInto(t, leader, backup)
	if err := within(t, "the snapshot", func() error { return <-ended }); err == nil {
		t.Error("a snapshot of what was there before the restore is whole")
	}
	last := put(t, leader, "after", "v")
	again := start(t, down.config)
	eventually(t, "the node that was away has caught up", func() bool { return again.Revision() >= last })
}
