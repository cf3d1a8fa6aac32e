package node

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
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

const mib = 1 << 20

// onDisk returns the configuration of a node with its data on a small disk.
func onDisk(t *testing.T) (Config, *smalldisk.Disk) {
	t.Helper()
	disk := smalldisk.New(t, 160*mib) // a bit more than two segments of the log
	c := single(t)
	c.DataDir = filepath.Join(disk.Dir, "data")
	return c, disk
}

var large = strings.Repeat("v", 200_000)

// putLarge writes 4 MB, and returns the revisions by key.
func putLarge(t *testing.T, n *Node) map[string]uint64 {
	t.Helper()
	revisions := make(map[string]uint64)
	for i := range 20 {
		key := fmt.Sprint("k", i)
		revisions[key] = put(t, n, key, large)
	}
	return revisions
}

// wantLarge checks that a node has everything that putLarge wrote.
func wantLarge(t *testing.T, n *Node, revisions map[string]uint64) {
	t.Helper()
	for key, revision := range revisions {
		if e, err := n.Get(bounded(t), key); err != nil || string(e.Value) != large || e.Revision != revision {
			t.Fatalf("get %s: %d bytes at %d, %v; want %d at %d", key, len(e.Value), e.Revision, err, len(large), revision)
		}
	}
}

// wantFree waits until so many bytes are free. A process that another test starts inherits the open
// files of this one until it runs its own program. Until then the space of removed files is not free.
func wantFree(t *testing.T, disk *smalldisk.Disk, bytes int64) {
	t.Helper()
	eventually(t, fmt.Sprint(bytes, " bytes are free"), func() bool { return disk.Free() >= bytes })
}

// left returns the names in a directory.
func left(t *testing.T, dir string) (names []string) {
	t.Helper()
	entries, err := os.ReadDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range entries {
		names = append(names, e.Name())
	}
	return names
}

// TestSnapshotOnFullDisk: if a snapshot does not fit, no part of it is left, the log is kept, and the
// node continues. With free space the next snapshot succeeds.
func TestSnapshotOnFullDisk(t *testing.T) {
	t.Parallel()
	c, disk := onDisk(t)
	n := lead(t, c)
	revisions := putLarge(t, n)
	keepNoLog(t, n)
	for _, room := range []int64{2 * mib, 0} {
		disk.Fill(room)
		free := disk.Free()
		for range 3 {
			if err := n.consensus.Raft.Snapshot().Error(); err == nil || !strings.Contains(err.Error(), "no space left") {
				t.Fatalf("a snapshot of 4 MB in %d: %v", room, err)
			}
		}
		if names := left(t, n.dir.Snapshots()); len(names) > 0 {
			t.Errorf("%q is left of it", names)
		}
		wantFree(t, disk, free-mib/2)
	}
	put(t, n, "later", "v")
	disk.MakeRoom()
	stop(t, n)
	// An unfinished snapshot, as a crash leaves it.
	half := filepath.Join(n.dir.Snapshots(), "2-3-4"+raftstore.UnfinishedSuffix)
	if err := os.Mkdir(half, 0o755); err != nil {
		t.Fatal(err)
	}
	n = lead(t, c)
	wantLarge(t, n, revisions)
	takeSnapshot(t, n)
	if names := left(t, n.dir.Snapshots()); len(names) != 1 {
		t.Errorf("the snapshots are %q; want one", names)
	}
}

// TestSnapshotsEnd: if only the last part of a snapshot does not fit, its space is free again at once.
// If a snapshot cannot be started, others stay. If a finished snapshot has its final name, a later
// error does not remove it.
func TestSnapshotsEnd(t *testing.T) {
	t.Parallel()
	disk := smalldisk.New(t, 8*mib)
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
		write(sink, 2*mib) // written at once
		disk.Fill(0)
		write(sink, 1) // written only when the sink is closed
		if other, err := begin(10); !errors.Is(err, syscall.ENOSPC) {
			t.Fatalf("no snapshot can be begun, and there is %v, %v", other, err)
		}
		if names := left(t, store.Dir); !slices.Equal(names, []string{sink.ID() + raftstore.UnfinishedSuffix}) {
			t.Errorf("next to a snapshot that is being written there is %q", names)
		}
		if err := end(sink); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("the end of a snapshot that does not fit: %v", err)
		}
		disk.MakeRoom()
		if names := left(t, store.Dir); len(names) > 0 {
			t.Errorf("there is %q", names)
		}
		wantFree(t, disk, free)
		runtime.KeepAlive(sink)
	}
	for i, complains := range []error{nil, errBroken} {
		sink, err := begin(20 + uint64(i))
		if err != nil {
			t.Fatal(err)
		}
		write(sink, 2*mib)
		raftsOwn := &sink.(*raftstore.SnapshotSink).SnapshotSink
		*raftsOwn = complaining{*raftsOwn, complains}
		if err := sink.Close(); !errors.Is(err, complains) {
			t.Errorf("Close: %v; want %v", err, complains)
		}
		_, state, err := store.Open(sink.ID()) // Open checks the snapshot
		if err != nil {
			t.Fatalf("a snapshot of which the end said %v: %v", complains, err)
		}
		state.Close()
	}
}

// complaining is a snapshot store that fails after its last step, as Raft's does if it cannot remove
// older snapshots.
type complaining struct {
	raft.SnapshotSink
	err error
}

func (c complaining) Close() error { return errors.Join(c.SnapshotSink.Close(), c.err) }

// TestRestoreOnFullDisk: a backup that does not fit is refused. Nothing is changed, no file is left,
// and the node continues.
func TestRestoreOnFullDisk(t *testing.T) {
	t.Parallel()
	c, disk := onDisk(t)
	n := lead(t, c)
	revisions := putLarge(t, n)
	backup, _ := backupOf(t, n)
	later := put(t, n, "later", "v")
	files := func() []string { // without the record of published events, which is written at any time
		return slices.DeleteFunc(left(t, c.DataDir), func(name string) bool {
			return strings.HasPrefix(name, filepath.Base(n.dir.Published()))
		})
	}
	before := files()
	disk.Fill(2 * mib)
	_, err := n.Restore(bounded(t), bytes.NewReader(backup))
	errstest.OneLine(t, err, syscall.ENOSPC, "receive the backup", c.DataDir)
	if after := files(); !slices.Equal(before, after) {
		t.Errorf("the directory has %q; had %q", after, before)
	}
	wantLarge(t, n, revisions)
	wantValue(t, n, "later", "v", later)
	put(t, n, "later", "again")
	disk.MakeRoom()
	restoreInto(t, n, backup)
}

// TestLogOfRestoreOnFullDisk: a backup fits, but not the first segment of the new log. The node stops
// by itself and reports it. With free space it has the state of the backup.
func TestLogOfRestoreOnFullDisk(t *testing.T) {
	t.Parallel()
	c, disk := onDisk(t)
	n := lead(t, c)
	revisions := putLarge(t, n)
	backup, _ := backupOf(t, n)
	put(t, n, "later", "v")
	disk.Fill(16 * mib) // leaves room for the file of the received backup, too; see wantFree
	began := time.Now()
	_, err := n.Restore(context.Background(), bytes.NewReader(backup))
	if took := time.Since(began); took >= settleTime {
		t.Errorf("it took %v", took)
	}
	errstest.OneLine(t, err, ErrUnknownOutcome, "restore it again", "no space left on device")
	errstest.OneLine(t, n.Err(), ErrStorage, c.DataDir, "no space left on device", "make room there")
	disk.MakeRoom()
	stop(t, n)
	n = lead(t, c)
	for key := range revisions {
		if e, err := n.Get(bounded(t), key); err != nil || string(e.Value) != large {
			t.Errorf("get %s: %d bytes, %v", key, len(e.Value), err)
		}
	}
	if _, err := n.Get(bounded(t), "later"); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("what the backup does not have: %v", err)
	}
	put(t, n, "later", "again")
}

// TestRecordOnFullDisk: a node that cannot write the record of published events logs that once per
// period, and continues. Close returns an error for it. The node restarts with all its data.
func TestRecordOnFullDisk(t *testing.T) {
	t.Parallel()
	log := &logged{}
	c, disk := onDisk(t)
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	n, err := Start(bounded(t), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() }) // Close returns an error
	waitReady(t, n)
	disk.Fill(0)
	revisions := putLarge(t, n)
	eventually(t, "the failure is logged", func() bool { return len(log.lines("more events than necessary")) > 0 })
	for range 5 {
		n.publishing.Record.Write()
	}
	if lines := log.lines("more events than necessary"); len(lines) != 1 || !strings.Contains(lines[0], "no space left on device") {
		t.Errorf("logged %q; want one line with the reason", lines)
	}
	errstest.OneLine(t, within(t, "Close", n.Close), syscall.ENOSPC, "record how far events were announced", n.dir.Published())
	disk.MakeRoom()
	n = lead(t, c)
	wantLarge(t, n, revisions)
}
