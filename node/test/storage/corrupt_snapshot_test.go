package storage_test

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc64"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// damage is a way in which a disk can corrupt a snapshot.
type damage struct {
	name string
	do   func(dir string) error
}

var damages = []damage{
	{"flipped byte", func(dir string) error { return flip(filepath.Join(dir, raftstore.StateFile)) }},
	{"no metadata", func(dir string) error { return os.Remove(filepath.Join(dir, "meta.json")) }},
	{"cut short", func(dir string) error { return os.Truncate(filepath.Join(dir, raftstore.StateFile), 20) }},
	{"no state", func(dir string) error { return os.Remove(filepath.Join(dir, raftstore.StateFile)) }},
	{"state is a directory", func(dir string) error {
		state := filepath.Join(dir, raftstore.StateFile)
		return errors.Join(os.Remove(state), os.Mkdir(state, 0o750))
	}},
	{"other metadata", func(dir string) error {
		return rewriteMeta(dir, func(meta map[string]any) { meta["Term"] = meta["Term"].(float64) + 1 })
	}},
	{"garbage metadata", func(dir string) error { return os.WriteFile(filepath.Join(dir, "meta.json"), []byte("{"), 0o640) }},
	{"gone", os.RemoveAll},
}

// rewriteMeta changes Raft's metadata of a snapshot.
func rewriteMeta(dir string, change func(meta map[string]any)) error {
	path := filepath.Join(dir, "meta.json")
	text, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	meta := make(map[string]any)
	if err := json.Unmarshal(text, &meta); err != nil {
		return err
	}
	change(meta)
	if text, err = json.Marshal(meta); err != nil {
		return err
	}
	return os.WriteFile(path, text, 0o640)
}

// garble replaces the state in a snapshot, with a matching checksum in Raft's metadata.
func garble(dir string) error {
	garbage := []byte("something else")
	sum := crc64.New(crc64.MakeTable(crc64.ECMA))
	sum.Write(garbage)
	return errors.Join(
		rewriteMeta(dir, func(meta map[string]any) { meta["CRC"], meta["Size"] = sum.Sum(nil), len(garbage) }),
		os.WriteFile(filepath.Join(dir, raftstore.StateFile), garbage, 0o640),
	)
}

func flip(path string) error {
	data, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	data[len(data)/2] ^= 1
	return os.WriteFile(path, data, 0o640)
}

func newestDir(t *testing.T, n *node.Node) string {
	t.Helper()
	list, err := clustertest.Inside(n).Consensus.Store.Snapshots().List()
	if err != nil || len(list) == 0 {
		t.Fatalf("found %d snapshots, %v; want at least one", len(list), err)
	}
	return filepath.Join(clustertest.Inside(n).Dir.Snapshots(), list[0].ID)
}

// twoSnapshots makes a node take two snapshots, with writes in between. The log starts after the
// second one.
func twoSnapshots(t *testing.T, n *node.Node) (last uint64) {
	t.Helper()
	for i := range 2 {
		for j := range 10 {
			last = clustertest.Put(t, n, fmt.Sprintf("k.%d", j), fmt.Sprint(i))
		}
		if err := clustertest.Inside(n).Consensus.Compact(1); err != nil {
			t.Fatal(err)
		}
	}
	return last
}

// TestLeaderReplacesCorruptSnapshot: the leader's newest snapshot is corrupt, and a follower needs
// one. The leader logs it once and takes a new snapshot, and the follower catches up.
func TestLeaderReplacesCorruptSnapshot(t *testing.T) {
	t.Parallel()
	for _, d := range longtest.Some(2, damages) {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			log := &clustertest.Log{}
			nodes := clustertest.StartCluster(t, 3, clustertest.NoWaitForRecord, func(c *node.Config) {
				c.Logger = slog.New(slog.NewTextHandler(log, nil))
			})
			leader, others := clustertest.Split(t, nodes)
			down := others[0]
			clustertest.Stop(t, down)
			last := twoSnapshots(t, leader)
			if err := d.do(newestDir(t, leader)); err != nil {
				t.Fatal(err)
			}
			again := clustertest.Start(t, clustertest.ConfigOf(down))
			wait.Eventually(t, "the restarted node catches up", func() bool { return again.Revision() >= last })
			if got := leader.Status().Log.Damaged; got != 1 {
				t.Errorf("%d corrupt snapshots are counted; want 1", got)
			}
			if got := log.Lines("snapshot is corrupt"); len(got) != 1 {
				t.Errorf("logged %q; want one line", got)
			}
			config := clustertest.ConfigOf(leader)
			clustertest.Stop(t, leader)
			if n := clustertest.Start(t, config); n.Status().Log.Damaged != 0 {
				t.Error("the snapshot is still corrupt after a restart")
			}
		})
	}
}

// TestSnapshotReplacementIsRetried: for a while, the disk also fails to store a new snapshot. The
// leader keeps retrying, stays ready, and can take backups.
func TestSnapshotReplacementIsRetried(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) {
		c.Logger = slog.New(slog.NewTextHandler(log, nil))
	})
	leader, others := clustertest.Split(t, nodes)
	down := others[0]
	clustertest.Stop(t, down)
	twoSnapshots(t, leader)
	dir := clustertest.Inside(leader).Dir.Snapshots()
	if err := errors.Join(os.Rename(dir, dir+".away"), os.WriteFile(dir, nil, 0o640)); err != nil {
		t.Fatal(err)
	}
	again := clustertest.Start(t, clustertest.ConfigOf(down))
	wait.Eventually(t, "the leader logs that it cannot replace the snapshot", func() bool { return len(log.Lines("cannot replace the corrupt snapshot")) > 0 })
	last := clustertest.Put(t, leader, "k", "v")
	if again.Revision() >= last {
		t.Error("the other node has already caught up")
	}
	answer, backup := clustertest.Fetch(t, http.MethodGet, leader.HTTPURL()+"/v1/backup")
	info, err := fsm.CheckBackup(strings.NewReader(backup))
	if answer.StatusCode != http.StatusOK || err != nil || info.Revision < last {
		t.Errorf("backup: status %s, revision %d, %v; want at least revision %d", answer.Status, info.Revision, err, last)
	}
	if answer, body := clustertest.Fetch(t, http.MethodGet, leader.HTTPURL()+"/readyz"); answer.StatusCode != http.StatusOK {
		t.Errorf("/readyz: %s %s; want 200", answer.Status, body)
	}
	_, metrics := clustertest.Fetch(t, http.MethodGet, leader.HTTPURL()+"/metrics")
	if want := `watchcast_damaged_snapshots_total{node="` + leader.ID() + `"} 1`; !strings.Contains(metrics, want) {
		t.Errorf("/metrics lacks %s", want)
	}
	if got := leader.Status().Log.Damaged; got != 1 {
		t.Errorf("%d corrupt snapshots are counted; want 1", got)
	}
	if err := errors.Join(os.Remove(dir), os.Rename(dir+".away", dir),
		flip(filepath.Join(newestDir(t, leader), raftstore.StateFile))); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the restarted node catches up", func() bool { return again.Revision() >= last })
	if got := log.Lines("snapshot is corrupt"); len(got) != 1 {
		t.Errorf("logged %q; want one line about the corrupt snapshot", got)
	}
}

// TestSnapshotReplacementIsRateLimited: on a disk that corrupts every snapshot, the node pauses
// between replacements.
func TestSnapshotReplacementIsRateLimited(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	clustertest.Tuning(&c).ReplacePeriod = 2 * time.Second
	n := clustertest.StartReady(t, c)
	clustertest.Put(t, n, "k", "v")
	clustertest.TakeSnapshot(t, n)
	began := time.Now()
	for range 2 {
		dir := newestDir(t, n)
		if err := flip(filepath.Join(dir, raftstore.StateFile)); err != nil {
			t.Fatal(err)
		}
		_, _, err := clustertest.Inside(n).Consensus.Store.Snapshots().Open(filepath.Base(dir))
		if !errors.Is(err, raftstore.ErrCorruptSnapshot) {
			t.Fatalf("error = %v; want a corrupt snapshot", err)
		}
		wait.Eventually(t, "a new snapshot replaces the corrupt one", func() bool { return newestDir(t, n) != dir })
	}
	if got := time.Since(began); got < clustertest.Tuning(&c).ReplacePeriod {
		t.Errorf("two snapshots were replaced within %v; want at least %v between them", got, clustertest.Tuning(&c).ReplacePeriod)
	}
	if got := n.Status().Log.Damaged; got != 2 {
		t.Errorf("%d corrupt snapshots are counted; want 2", got)
	}
}

// TestStartFromOlderSnapshot: the newest snapshot is corrupt, but the log reaches back to the
// previous one. The node starts with everything that was acknowledged, logs the corruption, and
// takes a new snapshot.
func TestStartFromOlderSnapshot(t *testing.T) {
	t.Parallel()
	for _, d := range longtest.Some(3, append([]damage{{"another state", garble}}, damages...)) {
		t.Run(d.name, func(t *testing.T) {
			t.Parallel()
			log := &clustertest.Log{}
			config := clustertest.Single(t)
			config.Logger = slog.New(slog.NewTextHandler(log, nil))
			n := clustertest.StartReady(t, config)
			clustertest.Put(t, n, "k", "1")
			if err := clustertest.Inside(n).Consensus.Compact(1); err != nil {
				t.Fatal(err)
			}
			last := clustertest.Put(t, n, "k", "2")
			if err := clustertest.Inside(n).Consensus.Compact(1 << 10); err != nil { // keeps the log
				t.Fatal(err)
			}
			dir := newestDir(t, n)
			clustertest.Stop(t, n)
			if err := d.do(dir); err != nil {
				t.Fatal(err)
			}
			n = clustertest.StartReady(t, config)
			clustertest.WantValue(t, n, "k", "2", last)
			if d.name == "gone" {
				return // nothing shows that it existed
			}
			wait.Eventually(t, "the node has an intact snapshot", func() bool {
				list, err := clustertest.Inside(n).Consensus.Store.Snapshots().List()
				if err != nil || len(list) == 0 || filepath.Join(clustertest.Inside(n).Dir.Snapshots(), list[0].ID) == dir {
					return false
				}
				return raftstore.CheckSnapshot(clustertest.Inside(n).Consensus.Store.Snapshots(), list[0].ID) == nil
			})
			if got := log.Lines("snapshot is corrupt"); len(got) != 1 {
				t.Errorf("logged %q; want one line about the corrupt snapshot", got)
			}
			clustertest.Stop(t, n)
			clustertest.WantValue(t, clustertest.StartReady(t, config), "k", "2", last)
		})
	}
}

// TestStartFailsWithGapAfterSnapshot: the newest snapshot is corrupt, and the log does not reach
// back to the previous one. The node does not start with less than it has acknowledged, even if no
// log entry is left that shows the gap.
func TestStartFailsWithGapAfterSnapshot(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name string
		gap  func(*testing.T, *node.Node)
	}{
		{"log behind it", func(t *testing.T, n *node.Node) { clustertest.Put(t, n, "k", "3") }},
		{"no log", func(t *testing.T, n *node.Node) {
			first, err := clustertest.Inside(n).Consensus.Store.Log.FirstIndex()
			if err != nil {
				t.Fatal(err)
			}
			last, err := clustertest.Inside(n).Consensus.Store.Log.LastIndex()
			if err != nil {
				t.Fatal(err)
			}
			clustertest.Stop(t, n)
			dropLog(t, clustertest.ConfigOf(n), first, last)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.Single(t)
			n := clustertest.StartReady(t, config)
			twoSnapshots(t, n)
			dir := newestDir(t, n)
			c.gap(t, n)
			clustertest.Stop(t, n)
			if err := flip(filepath.Join(dir, raftstore.StateFile)); err != nil {
				t.Fatal(err)
			}
			damaged := clustertest.ReadImage(t, config.DataDir)
			for range 2 {
				_, err := node.Start(wait.Bounded(t), config)
				errstest.OneLine(t, err, node.ErrCorrupt, config.DataDir, filepath.Base(dir), "backup --data", "--from-backup")
				damaged.WantUnchanged(t, config.DataDir, rewritten)
			}
			if err := flip(filepath.Join(dir, raftstore.StateFile)); err != nil {
				t.Fatal(err)
			}
			clustertest.StartReady(t, config)
		})
	}
}

// dropLog removes a log that a received snapshot has replaced, as Raft does before it acknowledges
// the snapshot.
func dropLog(t *testing.T, config node.Config, first, last uint64) {
	t.Helper()
	log, err := wal.Open(filepath.Join(config.DataDir, "raft"))
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(log.DeleteRange(first, last), log.Close()); err != nil {
		t.Fatal(err)
	}
}

// TestSnapshotCorruptedInTransitIsRejected: a node rejects a snapshot that was corrupted in
// transit, keeps none of its files, and restarts with its old state.
func TestSnapshotCorruptedInTransitIsRejected(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	n := others[0]
	clustertest.Put(t, leader, "k", "v")
	last := clustertest.Put(t, leader, "k", "w")
	if err := clustertest.Inside(leader).Consensus.Compact(consensus.MinTrailing); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the node applies the writes", func() bool { return n.Revision() >= last })
	meta, in := clustertest.NewestSnapshot(t, leader)
	whole, err := io.ReadAll(in)
	if err != nil {
		t.Fatal(err)
	}
	term, above := clustertest.Inside(n).Consensus.Raft.CurrentTerm()+1, *meta
	above.Index += 1000
	from := clustertest.Impersonate(t, leader)
	clustertest.Stop(t, leader)
	clustertest.Stop(t, others[1])
	for _, at := range []int{0, len(whole) / 2, len(whole) - 1} {
		bad := bytes.Clone(whole)
		bad[at] ^= 1
		if answer, err := from.Install(n, term, &above, bytes.NewReader(bad)); err == nil && answer.Success {
			t.Errorf("the snapshot was accepted with byte %d flipped", at)
		}
	}
	if files, err := datadir.Named(clustertest.Inside(n).Dir.Snapshots(), "", ""); err != nil || len(files) > 0 {
		t.Errorf("files left: %q, %v; want none", files, err)
	}
	clustertest.WantEntry(t, n, "k", "w")
	clustertest.Stop(t, n)
	again := clustertest.Start(t, clustertest.ConfigOf(n))
	clustertest.AwaitLeader(t, []*node.Node{again, clustertest.Start(t, clustertest.ConfigOf(others[1]))})
	wait.Eventually(t, "the node catches up again", func() bool { return again.Revision() >= last })
	clustertest.WantEntry(t, again, "k", "w")
}
