package storage_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/smalldisk"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// wantFree waits until this many bytes are free. A process forked by another test inherits this
// one's open files until it calls exec, which delays freeing the space of removed files.
func wantFree(t *testing.T, disk *smalldisk.Disk, bytes int64) {
	t.Helper()
	wait.Eventually(t, fmt.Sprint(bytes, " bytes are free"), func() bool { return disk.Free() >= bytes })
}

// TestSnapshotOnFullDisk: if a snapshot does not fit, no part of it is left, the log is kept, and
// the node continues. With free space the next snapshot succeeds.
func TestSnapshotOnFullDisk(t *testing.T) {
	t.Parallel()
	c, disk := clustertest.OnSmallDisk(t)
	n := clustertest.StartReady(t, c)
	revisions := clustertest.PutLarge(t, n)
	clustertest.KeepNoLog(t, n)
	for _, room := range []int64{2 * clustertest.MiB, 0} {
		disk.Fill(room)
		free := disk.Free()
		for range 3 {
			if err := clustertest.Inside(n).Consensus.Raft.Snapshot().Error(); err == nil || !strings.Contains(err.Error(), "no space left") {
				t.Fatalf("a snapshot of 4 MB with %d bytes free = %v, want no space left", room, err)
			}
		}
		if names := clustertest.DirNames(t, clustertest.Inside(n).Dir.Snapshots()); len(names) > 0 {
			t.Errorf("the failed snapshot left %q behind", names)
		}
		wantFree(t, disk, free-clustertest.MiB/2)
	}
	clustertest.Put(t, n, "later", "v")
	disk.MakeRoom()
	clustertest.Stop(t, n)
	// An unfinished snapshot, as a crash leaves it.
	half := filepath.Join(clustertest.Inside(n).Dir.Snapshots(), "2-3-4"+raftstore.UnfinishedSuffix)
	if err := os.Mkdir(half, 0o755); err != nil {
		t.Fatal(err)
	}
	n = clustertest.StartReady(t, c)
	clustertest.WantLarge(t, n, revisions)
	clustertest.TakeSnapshot(t, n)
	if names := clustertest.DirNames(t, clustertest.Inside(n).Dir.Snapshots()); len(names) != 1 {
		t.Errorf("the snapshots are %q; want one", names)
	}
}

// TestFailedSnapshotCleanup: if only the last part of a snapshot does not fit, its space is freed
// immediately. A snapshot that cannot be started leaves the others alone. Once a snapshot has its
// final name, a later error does not remove it.
func TestFailedSnapshotCleanup(t *testing.T) {
	t.Parallel()
	disk := smalldisk.New(t, 8*clustertest.MiB)
	store, err := raftstore.OpenSnapshots(&datadir.Dir{Path: disk.Dir}, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	begin := func(index uint64) (raft.SnapshotSink, error) {
		return store.Create(raft.SnapshotVersionMax, index, 1, raft.Configuration{}, 1, nil)
	}
	write := func(s raft.SnapshotSink, bytes int) {
		t.Helper()
		if _, err := s.Write(make([]byte, bytes)); err != nil {
			t.Fatal(err)
		}
	}
	for i, end := range []func(raft.SnapshotSink) error{
		raft.SnapshotSink.Close,
		func(s raft.SnapshotSink) error { s.Cancel(); return syscall.ENOSPC },
	} {
		free := disk.Free()
		sink, err := begin(uint64(i))
		if err != nil {
			t.Fatal(err)
		}
		write(sink, 2*clustertest.MiB) // written immediately
		disk.Fill(0)
		write(sink, 1) // written only when the sink is closed
		if other, err := begin(10); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("starting a snapshot on a full disk = %v, %v; want ENOSPC", other, err)
		}
		if names := clustertest.DirNames(t, store.Dir); !slices.Equal(names, []string{sink.ID() + raftstore.UnfinishedSuffix}) {
			t.Errorf("the directory contains %q, want only the unfinished snapshot", names)
		}
		if err := end(sink); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("finishing a snapshot that does not fit = %v, want ENOSPC", err)
		}
		disk.MakeRoom()
		if names := clustertest.DirNames(t, store.Dir); len(names) > 0 {
			t.Errorf("the directory contains %q, want nothing", names)
		}
		wantFree(t, disk, free)
		runtime.KeepAlive(sink)
	}
	for i, complains := range []error{nil, clustertest.ErrBroken} {
		sink, err := begin(20 + uint64(i))
		if err != nil {
			t.Fatal(err)
		}
		write(sink, 2*clustertest.MiB)
		raftsOwn := &sink.(*raftstore.SnapshotSink).SnapshotSink
		*raftsOwn = failingSink{*raftsOwn, complains}
		if err := sink.Close(); !errors.Is(err, complains) {
			t.Errorf("Close: %v; want %v", err, complains)
		}
		_, state, err := store.Open(sink.ID()) // Open checks the snapshot
		if err != nil {
			t.Fatalf("open the snapshot (finishing it returned %v): %v", complains, err)
		}
		state.Close()
	}
}

// failingSink fails after its last step, as Raft's sink does if it cannot remove older snapshots.
type failingSink struct {
	raft.SnapshotSink
	err error
}

func (c failingSink) Close() error { return errors.Join(c.SnapshotSink.Close(), c.err) }

// TestRestoreOnFullDisk: a backup that does not fit is rejected. Nothing is changed, no file is
// left, and the node continues.
func TestRestoreOnFullDisk(t *testing.T) {
	t.Parallel()
	c, disk := clustertest.OnSmallDisk(t)
	n := clustertest.StartReady(t, c)
	revisions := clustertest.PutLarge(t, n)
	backup, _ := clustertest.BackupOf(t, n)
	later := clustertest.Put(t, n, "later", "v")
	files := func() []string { // without the record of published events, which is written at any time
		return slices.DeleteFunc(clustertest.DirNames(t, c.DataDir), func(name string) bool {
			return strings.HasPrefix(name, filepath.Base(clustertest.Inside(n).Dir.Published()))
		})
	}
	before := files()
	disk.Fill(2 * clustertest.MiB)
	_, err := n.Restore(wait.Bounded(t), bytes.NewReader(backup))
	errstest.OneLine(t, err, syscall.ENOSPC, "receive the backup", c.DataDir)
	if after := files(); !slices.Equal(before, after) {
		t.Errorf("the directory contains %q, want still %q", after, before)
	}
	clustertest.WantLarge(t, n, revisions)
	clustertest.WantValue(t, n, "later", "v", later)
	clustertest.Put(t, n, "later", "again")
	disk.MakeRoom()
	clustertest.RestoreInto(t, n, backup)
}

// TestNoRoomForLogAfterRestore: a backup fits, but the first segment of the new log does not. The
// node shuts down and reports why. Once space is freed, it starts with the backup's state.
func TestNoRoomForLogAfterRestore(t *testing.T) {
	t.Parallel()
	c, disk := clustertest.OnSmallDisk(t)
	n := clustertest.StartReady(t, c)
	revisions := clustertest.PutLarge(t, n)
	backup, _ := clustertest.BackupOf(t, n)
	clustertest.Put(t, n, "later", "v")
	disk.Fill(16 * clustertest.MiB) // leaves room for the file of the received backup, too; see wantFree
	began := time.Now()
	_, err := n.Restore(context.Background(), bytes.NewReader(backup))
	if took := time.Since(began); took >= 30*time.Second { // how long a restore waits for a quorum
		t.Errorf("the restore took %v, want it to return before the quorum timeout", took)
	}
	errstest.OneLine(t, err, node.ErrUnknownOutcome, "restore it again", "no space left on device")
	errstest.OneLine(t, n.Err(), node.ErrStorage, c.DataDir, "no space left on device", "free up disk space")
	disk.MakeRoom()
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, c)
	for key := range revisions {
		if e, err := n.Get(wait.Bounded(t), key); err != nil || string(e.Value) != clustertest.Large {
			t.Errorf("get %s: %d bytes, %v", key, len(e.Value), err)
		}
	}
	if _, err := n.Get(wait.Bounded(t), "later"); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("get of a key that is not in the backup = %v, want ErrNotFound", err)
	}
	clustertest.Put(t, n, "later", "again")
}

// TestRecordOnFullDisk: a node that cannot write the record of published events logs that once per
// period, and continues. Close returns an error for it. The node restarts with all its data.
func TestRecordOnFullDisk(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	c, disk := clustertest.OnSmallDisk(t)
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	n, err := node.Start(wait.Bounded(t), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() }) // Close returns an error
	clustertest.WaitReady(t, n)
	disk.Fill(0)
	revisions := clustertest.PutLarge(t, n)
	wait.Eventually(t, "the failure is logged", func() bool { return len(log.Lines("more events than necessary")) > 0 })
	for range 5 {
		clustertest.Inside(n).Publishing.Record.Write()
	}
	if lines := log.Lines("more events than necessary"); len(lines) != 1 || !strings.Contains(lines[0], "no space left on device") {
		t.Errorf("logged %q; want one line with the reason", lines)
	}
	errstest.OneLine(t, wait.Within(t, "Close", n.Close), syscall.ENOSPC, "record how far events were announced", clustertest.Inside(n).Dir.Published())
	disk.MakeRoom()
	n = clustertest.StartReady(t, c)
	clustertest.WantLarge(t, n, revisions)
}
