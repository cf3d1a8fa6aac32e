package backup_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// wantReset reads the events of a watcher up to the Reset of a restore.
func wantReset(t *testing.T, w *fanout.Watcher, revision uint64) {
	t.Helper()
	for {
		switch e := clustertest.Next(t, w); {
		case e.Op == fanout.Reset && e.Revision == revision:
			return
		case e.Revision > revision:
			t.Fatalf("received %+v; want a reset at %d before it", e, revision)
		}
	}
}

// sameState waits until the nodes' states are byte-for-byte identical.
func sameState(t *testing.T, nodes []*node.Node) {
	t.Helper()
	wait.Eventually(t, "the nodes have the same state", func() bool {
		first, _ := clustertest.BackupOf(t, nodes[0], node.Stale(0))
		for _, n := range nodes[1:] {
			if other, _ := clustertest.BackupOf(t, n, node.Stale(0)); !bytes.Equal(first, other) {
				return false
			}
		}
		return true
	})
}

// TestRestore restores an older state of the same cluster, on disk and in memory. Revisions keep
// increasing, all watchers receive a reset, and a restart does not repeat it.
func TestRestore(t *testing.T) {
	t.Parallel()
	t.Run("on disk", func(t *testing.T) {
		t.Parallel()
		testRestore(t, clustertest.Single(t))
	})
	t.Run("in memory", func(t *testing.T) {
		t.Parallel()
		config := clustertest.Single(t)
		config.DataDir, config.InMemory = "", true
		testRestore(t, config)
	})
}

func testRestore(t *testing.T, config node.Config) {
	conn := clustertest.ExternalBroker(t)
	config.NATS, config.NATSURL = "", conn.ConnectedUrl()
	n := clustertest.StartReady(t, config)
	kept := clustertest.Put(t, n, "kept", "then")
	deleted := clustertest.Put(t, n, "deleted", "then")
	backup, info := clustertest.BackupOf(t, n)
	clustertest.Put(t, n, "kept", "now")
	if _, err := n.Delete(wait.Bounded(t), "deleted"); err != nil {
		t.Fatal(err)
	}
	before := clustertest.Put(t, n, "new", "now")
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	wait.Eventually(t, "the earlier writes are published", func() bool { a, _ := clustertest.Inside(n).Publishing.Record.Get(); return a.Revision == before })
	published := clustertest.Subscribe(t, conn, ">")
	w := clustertest.Watch(t, n, ">")

	r := clustertest.RestoreInto(t, n, backup)
	if r.Backup != info || r.Cluster != cluster.ID || r.Revision <= before || n.Revision() != r.Revision {
		t.Fatalf("Restore = %+v and the node is at revision %d; want the restore's revision, above %d", r, n.Revision(), before)
	}
	wantReset(t, w, r.Revision)
	clustertest.WantValue(t, n, "kept", "then", kept)
	clustertest.WantValue(t, n, "deleted", "then", deleted)
	if _, err := n.Get(wait.Bounded(t), "new"); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("get of a key that is not in the backup = %v, want ErrNotFound", err)
	}
	if _, err := n.Get(wait.Bounded(t), "kept", node.Stale(before)); err != nil {
		t.Errorf("a read that waits for a revision before the restore: %v", err)
	}
	after := clustertest.Put(t, n, "kept", "after")
	if e := clustertest.Next(t, w); e.Revision != after || e.PrevRevision != kept || after <= r.Revision {
		t.Errorf("the first event after the restore is %+v; want a put at %d, after %d", e, after, kept)
	}
	if got := published.Seen(after); len(got) != 1 || got[0].PrevRevision != kept {
		t.Errorf("published %+v; want only the put", got)
	}
	lost := nats.Range{From: before + 1, To: r.Revision}
	if got := published.Losses(); len(got) != 1 || got[0].Range != lost || got[0].Cluster != cluster.ID {
		t.Errorf("resets %+v; want %+v", got, lost)
	}
	if config.InMemory {
		return
	}

	clustertest.Stop(t, n)
	if got := clustertest.ReadRecord(t, config); got.Cluster != cluster.ID || got.Revision != after {
		t.Errorf("recorded %+v; want revision %d", got, after)
	}
	n = clustertest.Start(t, config)
	w = clustertest.Watch(t, n, ">")
	clustertest.WaitReady(t, n)
	clustertest.WantValue(t, n, "deleted", "then", deleted)
	last := clustertest.Put(t, n, "last", "")
	if got := published.Seen(last); len(got) != 2 || len(published.Losses()) != 1 {
		t.Errorf("after a restart there are %d events and resets %+v; want one more event", len(got), published.Losses())
	}
	if e := clustertest.Next(t, w); e.Revision != last {
		t.Errorf("after a restart a watcher received %+v; want revision %d", e, last)
	}
}

// TestRestoreIntoOtherCluster restores a backup into a new cluster, which keeps its own ID and
// value size limit, and continues above the backup's revisions.
func TestRestoreIntoOtherCluster(t *testing.T) {
	t.Parallel()
	old := clustertest.StartReady(t, clustertest.Single(t))
	for i := range 100 {
		clustertest.Put(t, old, "k", fmt.Sprint(i))
	}
	clustertest.Put(t, old, "kept", "v")
	backup, info := clustertest.BackupOf(t, old)
	clustertest.Stop(t, old)

	config := clustertest.Single(t)
	config.MaxPayload = 64 << 10
	n := clustertest.StartReady(t, config)
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	r := clustertest.RestoreInto(t, n, backup)
	if now, _ := clustertest.Inside(n).Machine.Cluster(); now != cluster || r.Cluster != cluster.ID || r.Backup.Cluster.ID == cluster.ID {
		t.Errorf("the cluster was %+v and is %+v after the restore %+v; want it unchanged", cluster, now, r)
	}
	if r.Revision <= info.Revision {
		t.Errorf("restored at revision %d, want it above the backup's %d", r.Revision, info.Revision)
	}
	clustertest.WantValue(t, n, "kept", "v", r.Revision-1) // it was the backup's last change
	if _, err := n.Put(wait.Bounded(t), "k", make([]byte, cluster.MaxValueBytes+1)); !errors.Is(err, fsm.ErrValueTooLarge) {
		t.Errorf("put of a value above the cluster's limit = %v, want ErrValueTooLarge", err)
	}
	clustertest.Put(t, n, "k", "after")
	if again, _ := clustertest.BackupOf(t, n); bytes.Equal(again, backup) {
		t.Error("the backup is unchanged after a write")
	}
}

// TestRestoreRejected: a corrupt backup, or one that this cluster cannot hold, gets a one-line
// error and changes nothing.
func TestRestoreRejected(t *testing.T) {
	t.Parallel()
	large := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, large, "large", strings.Repeat("v", 100<<10))
	tooLarge, _ := clustertest.BackupOf(t, large)

	config := clustertest.Single(t)
	config.MaxPayload = 64 << 10
	config.MaxRestoreBytes = 200 << 10
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	good, _ := clustertest.BackupOf(t, n)
	clustertest.Put(t, n, "k", "w")
	clustertest.Put(t, n, "filler", strings.Repeat("v", 50<<10))
	before, _ := clustertest.BackupOf(t, n)
	w := clustertest.Watch(t, n, ">")
	with := func(change func(b []byte) []byte) io.Reader {
		return bytes.NewReader(change(bytes.Clone(good)))
	}
	last := clustertest.Inside(n).Machine.Backup()
	if err := last.MoveTo(last.Info().Cluster, 1<<53-1000); err != nil {
		t.Fatal(err)
	}
	var atTheEnd bytes.Buffer
	if _, err := last.WriteTo(&atTheEnd); err != nil {
		t.Fatal(err)
	}
	if !clustertest.Inside(n).RestoreGate.Enter() { // a write that never finishes: a rejected restore neither waits for writes nor blocks them
		t.Fatal("the restore gate is closed, want it open")
	}
	for _, c := range []struct {
		name     string
		in       io.Reader
		want     error
		mentions []string
	}{
		{"nothing", with(func([]byte) []byte { return nil }), fsm.ErrCorruptSnapshot, []string{"truncated"}},
		{"truncated", with(func(b []byte) []byte { return b[:len(b)-1] }), fsm.ErrCorruptSnapshot, []string{"truncated"}},
		{"a bit flipped", with(func(b []byte) []byte { b[len(b)-1] ^= 1; return b }), fsm.ErrCorruptSnapshot, []string{"checksum"}},
		{"another program's", strings.NewReader("PK\x03\x04 and so on"), fsm.ErrCorruptSnapshot, []string{"not a snapshot of a watchcast store"}},
		{"a later version", with(func(b []byte) []byte { b[8] = 99; return b }), fsm.ErrCorruptSnapshot, []string{"format 99"}},
		{"something behind it", with(func(b []byte) []byte { return append(b, 0) }), fsm.ErrCorruptSnapshot, []string{"after the checksum"}},
		{"no revisions left", &atTheEnd, fsm.ErrCorruptSnapshot, []string{"too few revisions"}},
		{"a value too long for this cluster", bytes.NewReader(tooLarge), fsm.ErrValueTooLarge, []string{`"large"`, "102400 bytes", "61440"}},
		{"too long", io.LimitReader(zeros{}, 1<<20), node.ErrBackupTooLarge, []string{"204800 bytes", "--max-restore-bytes"}},
		{"a connection that breaks", io.MultiReader(bytes.NewReader(good[:20]), broken{}), clustertest.ErrBroken, []string{"receive the backup"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			_, err := n.Restore(wait.Bounded(t), c.in)
			errstest.OneLine(t, err, c.want, c.mentions...)
			if now, _ := clustertest.BackupOf(t, n); !bytes.Equal(now, before) {
				t.Error("the state was changed")
			}
		})
	}
	ctx, cancel := context.WithCancel(wait.Bounded(t))
	cancel()
	if _, err := n.Restore(ctx, bytes.NewReader(good)); !errors.Is(err, context.Canceled) {
		t.Errorf("restore with a canceled context = %v, want context.Canceled", err)
	}
	if left, err := datadir.Named(config.DataDir, datadir.SpoolPrefix, ""); err != nil || len(left) > 0 {
		t.Errorf("files left: %v", left)
	}
	if e, ok := w.TryNext(); ok {
		t.Errorf("a watcher received %+v, want nothing", e)
	}
	clustertest.Inside(n).RestoreGate.Leave()
	clustertest.RestoreInto(t, n, good)
	clustertest.Stop(t, n)
	if _, err := n.Restore(wait.Bounded(t), bytes.NewReader(good)); !errors.Is(err, node.ErrClosed) {
		t.Errorf("restore on a closed node = %v, want ErrClosed", err)
	}
}

// TestRestoreWithoutLimit: the highest possible MaxRestoreBytes works.
func TestRestoreWithoutLimit(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.MaxRestoreBytes = math.MaxInt64
	n := clustertest.StartReady(t, config)
	clustertest.Put(t, n, "k", "v")
	backup, info := clustertest.BackupOf(t, n)
	r, err := n.Restore(wait.Bounded(t), bytes.NewReader(backup))
	if err != nil || r.Backup != info {
		t.Fatalf("restored %+v, %v; want %+v", r, err, info)
	}
}

// TestLeftoverSpoolIsRemoved: the next start removes the files of a restore that a crash
// interrupted, and no others.
func TestLeftoverSpoolIsRemoved(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	left, operators := filepath.Join(config.DataDir, "restore-123.part"), filepath.Join(config.DataDir, "restore-me.backup")
	for _, path := range []string{left, operators} {
		if err := os.WriteFile(path, []byte("half of it"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.MkdirAll(filepath.Join(config.DataDir, "restore-points", "monday"), 0o700); err != nil {
		t.Fatal(err)
	}
	clustertest.Start(t, config)
	if _, err := os.Stat(left); !os.IsNotExist(err) {
		t.Errorf("the leftover file was not removed: %v", err)
	}
	if _, err := os.Stat(operators); err != nil {
		t.Errorf("a file that is not the node's was removed: %v", err)
	}
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) { clear(b); return len(b), nil }

type broken struct{}

func (broken) Read([]byte) (int, error) { return 0, clustertest.ErrBroken }

// TestRestoreOneAtATime: a second restore is rejected while the first is still receiving its
// backup.
func TestRestoreOneAtATime(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	backup, _ := clustertest.BackupOf(t, n)
	in, out := io.Pipe()
	first := make(chan error, 1)
	go func() {
		_, err := n.Restore(wait.Bounded(t), in)
		first <- err
	}()
	if _, err := out.Write(backup[:10]); err != nil { // returns once Restore has read this
		t.Fatal(err)
	}
	if _, err := n.Restore(wait.Bounded(t), bytes.NewReader(backup)); !errors.Is(err, node.ErrRestoring) {
		t.Errorf("a concurrent restore = %v, want ErrRestoring", err)
	}
	clustertest.Put(t, n, "k", "writes go on until the backup is there")
	out.Write(backup[10:])
	out.Close()
	if err := wait.Within(t, "the first restore", func() error { return <-first }); err != nil {
		t.Error(err)
	}
}
