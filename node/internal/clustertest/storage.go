package clustertest

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// StoreSnapshot stores a snapshot, which is the first step of a restore.
func StoreSnapshot(
	t *testing.T, config node.Config, b *fsm.Backup, cluster fsm.Cluster, index, term uint64, membership raft.ConfigurationFuture,
) {
	t.Helper()
	if err := b.MoveTo(cluster, index); err != nil {
		t.Fatal(err)
	}
	files, err := raft.NewFileSnapshotStoreWithLogger(config.DataDir, raftstore.SnapshotsKept, hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	_, transport := raft.NewInmemTransport("")
	sink, err := files.Create(raft.SnapshotVersionMax, index, term, membership.Configuration(), 1, transport)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.WriteTo(sink); err != nil {
		t.Fatal(err)
	}
	if err := sink.Close(); err != nil {
		t.Fatal(err)
	}
}

// BackupOf takes a backup in memory.
func BackupOf(t *testing.T, n *node.Node, opts ...node.ReadOption) ([]byte, fsm.BackupInfo) {
	t.Helper()
	var out bytes.Buffer
	info, err := n.Backup(wait.Bounded(t), &out, opts...)
	if err != nil {
		t.Fatalf("backup of %s: %v", n.ID(), err)
	}
	return out.Bytes(), info
}

// RestoreInto restores a backup through the leader n.
func RestoreInto(t *testing.T, n *node.Node, backup []byte) node.Restored {
	t.Helper()
	r, err := n.Restore(wait.Bounded(t), bytes.NewReader(backup))
	if err != nil {
		t.Fatalf("restore: %v", err)
	}
	return r
}

var ErrBroken = errors.New("connection reset")

// RestoreAlone makes a leader without a quorum restore its own state at a much higher revision, and
// waits until it has lost leadership. That takes one lease, unless another node deposes it.
func RestoreAlone(t *testing.T, leader *node.Node, others ...Impersonator) {
	t.Helper()
	RestoreBackupAlone(t, leader, Inside(leader).Machine.Backup(), others...)
}

// RestoreBackupAlone is [RestoreAlone] with another state.
func RestoreBackupAlone(t *testing.T, leader *node.Node, b *fsm.Backup, others ...Impersonator) {
	t.Helper()
	const above = 1000
	last := leader.Revision()
	cluster, _ := Inside(leader).Machine.Cluster()
	if err := b.MoveTo(cluster, last+above); err != nil {
		t.Fatal(err)
	}
	done := make(chan error, 1)
	go func() { done <- Inside(leader).Install(b, last+above, 0) }() // skips the barrier, which would fail
	for _, from := range others {
		from.Depose(leader, last+above+2) // the entry after the restored snapshot
	}
	err := wait.Within(t, "restore", func() error { return <-done })
	errstest.OneLine(t, err, node.ErrUnknownOutcome, "restore it again")
}

// LoadedRevision returns the revision of the state that Raft has loaded, which the node may not
// serve yet.
func LoadedRevision(n *node.Node) uint64 {
	if revision, ok := Inside(n).Consensus.Staged(); ok {
		return revision
	}
	return n.Revision()
}

const (
	MetaFile    = "raft/wal-meta.db"
	SegmentFile = "raft/00000000000000000001-0000000000000000.wal"
)

// Image is the content of a data directory, by file name.
type Image map[string][]byte

// readSegment returns a file's content without trailing zeros. A log segment is 64 MiB of mostly
// zeros, which are not worth keeping in memory.
func readSegment(path string) ([]byte, error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	var data []byte
	block, zeros, skipped := make([]byte, 256<<10), make([]byte, 256<<10), 0
	for {
		n, err := io.ReadFull(file, block)
		if bytes.Equal(block[:n], zeros[:n]) {
			skipped += n
		} else {
			data = append(append(data, make([]byte, skipped)...), block[:n]...)
			skipped = 0
		}
		switch err {
		case nil:
		case io.EOF, io.ErrUnexpectedEOF:
			return bytes.TrimRight(data, "\x00"), nil
		default:
			return nil, err
		}
	}
}

// ReadImage reads a directory. It drops the zeros at the end of segments, which have a fixed size.
func ReadImage(t *testing.T, dir string) Image {
	t.Helper()
	files := make(Image)
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		name, err := filepath.Rel(dir, path)
		if err != nil {
			return err
		}
		var data []byte
		if strings.HasSuffix(name, ".wal") {
			data, err = readSegment(path)
			data = append(data, make([]byte, 64)...) // keep some zeros, which may belong to the last entry
		} else {
			data, err = os.ReadFile(path)
		}
		files[filepath.ToSlash(name)] = data
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func (files Image) Write(t *testing.T, dir string) {
	t.Helper()
	for name, data := range files {
		path := filepath.Join(dir, filepath.FromSlash(name))
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o750), os.WriteFile(path, data, 0o640)); err != nil {
			t.Fatal(err)
		}
	}
}

func (files Image) Clone() Image {
	c := maps.Clone(files)
	for name, data := range c {
		c[name] = bytes.Clone(data)
	}
	return c
}

// WantUnchanged compares a directory with the image, except for the lock and one other file. The
// saved events may be gone, because every start deletes that cache.
func (files Image) WantUnchanged(t *testing.T, dir, except string) {
	t.Helper()
	now := ReadImage(t, dir)
	trim := func(name string, data []byte) []byte {
		if strings.HasSuffix(name, ".wal") {
			return bytes.TrimRight(data, "\x00")
		}
		return data
	}
	for name := range now {
		if _, ok := files[name]; !ok && name != "LOCK" {
			t.Errorf("the file %s was created", name)
		}
	}
	for name, data := range files {
		if _, exists := now[name]; name == except || name == "events" && !exists {
			continue
		}
		if got, ok := now[name]; !ok || !bytes.Equal(trim(name, got), trim(name, data)) {
			t.Errorf("the file %s was changed (exists: %v)", name, ok)
		}
	}
}

// DirState returns the size, modification time and content of each file in a directory, without
// zeros at the end.
func DirState(t *testing.T, dir string) map[string]string {
	t.Helper()
	state := make(map[string]string)
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		state[path] = fmt.Sprint(info.Size(), info.ModTime())
		if e.IsDir() {
			return nil
		}
		data, err := readSegment(path)
		state[path] += string(data)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return state
}

// DirNames returns the names in a directory.
func DirNames(t *testing.T, dir string) (names []string) {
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

// TakeSnapshot makes the node take a Raft snapshot now.
func TakeSnapshot(t *testing.T, n *node.Node) {
	t.Helper()
	if err := Inside(n).Consensus.Raft.Snapshot().Error(); err != nil {
		t.Fatalf("snapshot: %v", err)
	}
}

// KeepNoLog makes the next snapshot remove the whole log.
func KeepNoLog(t *testing.T, n *node.Node) {
	t.Helper()
	c := Inside(n).Consensus.Raft.ReloadableConfig()
	c.TrailingLogs = 1
	if err := Inside(n).Consensus.Raft.ReloadConfig(c); err != nil {
		t.Fatal(err)
	}
}

// ReadRecord returns the record of published events in the data directory of c.
func ReadRecord(t *testing.T, c node.Config) datadir.Position {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(c.DataDir, "announced"))
	if err != nil {
		t.Fatal(err)
	}
	var a datadir.Position
	if err := json.Unmarshal(data, &a); err != nil {
		t.Fatal(err)
	}
	return a
}

// SetRecord overwrites the record of published events in the data directory of c.
func SetRecord(t *testing.T, c node.Config, content string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(c.DataDir, "announced"), []byte(content), 0o640); err != nil {
		t.Fatal(err)
	}
}
