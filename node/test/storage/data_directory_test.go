package storage_test

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// TestOneNodePerDirectory: a second node cannot use a directory that is in use. The first one keeps
// running, and after it has closed the second one can start.
func TestOneNodePerDirectory(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	first := clustertest.StartReady(t, config)
	for range 2 {
		_, err := node.Start(wait.Bounded(t), config)
		errstest.OneLine(t, err, node.ErrDataDir, config.DataDir, "another process is using it")
	}
	revision := clustertest.Put(t, first, "k", "v")
	clustertest.Stop(t, first)
	clustertest.WantValue(t, clustertest.StartReady(t, config), "k", "v", revision)
}

// TestDirectoryNameWithGlobCharacters: glob characters in the directory's name have no effect, and
// files left by a crash are still removed.
func TestDirectoryNameWithGlobCharacters(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"a[b", "a[b]", "*?"} {
		config := clustertest.Single(t)
		config.DataDir = filepath.Join(config.DataDir, name)
		n := clustertest.StartReady(t, config)
		revision := clustertest.Put(t, n, "k", "v")
		clustertest.TakeSnapshot(t, n)
		clustertest.Stop(t, n)
		leftovers := []string{
			filepath.Join(config.DataDir, datadir.SpoolPrefix+"123"+datadir.SpoolSuffix),
			filepath.Join(clustertest.Inside(n).Dir.Snapshots(), "2-3-4"+raftstore.UnfinishedSuffix),
		}
		for _, path := range leftovers {
			if err := os.Mkdir(path, 0o750); err != nil {
				t.Fatal(err)
			}
		}
		n = clustertest.StartReady(t, config)
		clustertest.WantValue(t, n, "k", "v", revision)
		for _, path := range leftovers {
			if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
				t.Errorf("%s was not removed: %v", path, err)
			}
		}
	}
}

func TestUnusableDirectory(t *testing.T) {
	t.Parallel()
	file := func(path string) error { return os.WriteFile(path, []byte("not a directory"), 0o640) }
	for _, c := range []struct {
		name    string
		prepare func(dir string) (path string, err error)
	}{
		{"a file", func(dir string) (string, error) {
			path := filepath.Join(dir, "data")
			return path, file(path)
		}},
		{"under a file", func(dir string) (string, error) {
			path := filepath.Join(dir, "data")
			return filepath.Join(path, "deeper"), file(path)
		}},
		{"with a file where the log should be", func(dir string) (string, error) {
			return dir, file(filepath.Join(dir, "raft"))
		}},
		{"with a file where the snapshots should be", func(dir string) (string, error) {
			return dir, file(filepath.Join(dir, "snapshots"))
		}},
		{"with a directory where the lock should be", func(dir string) (string, error) {
			return dir, os.Mkdir(filepath.Join(dir, "LOCK"), 0o750)
		}},
		{"a link to nowhere", func(dir string) (string, error) {
			path := filepath.Join(dir, "data")
			return path, os.Symlink(filepath.Join(dir, "gone", "away"), path)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			path, err := c.prepare(config.DataDir)
			if err != nil {
				t.Fatal(err)
			}
			config.DataDir = path
			_, err = node.Start(wait.Bounded(t), config)
			errstest.OneLine(t, err, node.ErrDataDir, path)
		})
	}
}

// TestInMemory: a node in memory writes nothing to the disk.
func TestInMemory(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	dir := config.DataDir
	config.DataDir, config.InMemory = "", true
	n := clustertest.StartReady(t, config)
	revision := clustertest.Put(t, n, "k", "v")
	clustertest.WantValue(t, n, "k", "v", revision)
	clustertest.Stop(t, n)
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left on disk: %v, %v", left, err)
	}
	if _, err := os.Stat(node.DefaultDataDir); err == nil {
		t.Errorf("an in-memory node created %s", node.DefaultDataDir)
	}
}

// TestNoNextSegment: the log cannot create its next segment because files are in the way. The log
// store then accepts no entries, and the node shuts down. In-flight writes have an unknown outcome,
// later ones are rejected, and stale reads and watchers still work. After a restart, the node has
// everything that was acknowledged.
func TestNoNextSegment(t *testing.T) {
	longtest.SkipRace(t, "fills a segment of 64 MiB")
	t.Parallel()
	const size = 1 << 20 * 9 / 10
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	var obstacles []string
	for first := range 200 {
		path := filepath.Join(config.DataDir, "raft", fmt.Sprintf("%020d-%016x.wal", first+2, 1))
		if err := os.WriteFile(path, nil, 0o640); err != nil {
			t.Fatal(err)
		}
		obstacles = append(obstacles, path)
	}
	w := clustertest.Watch(t, n, ">")
	acknowledged := make(map[string]uint64)
	var err error
	for i := 0; err == nil; i++ {
		key := fmt.Sprint("k", i)
		var revision uint64
		if revision, err = n.Put(wait.Bounded(t), key, []byte(strings.Repeat("x", size))); err == nil {
			acknowledged[key] = revision
			if e := clustertest.Next(t, w); e.Revision != revision {
				t.Fatalf("event of revision %d; want %d", e.Revision, revision)
			}
		}
	}
	if !errors.Is(err, node.ErrUnknownOutcome) {
		t.Errorf("the write that the log cannot store: %v; want %v", err, node.ErrUnknownOutcome)
	}
	select {
	case <-n.Failed():
	case <-wait.Bounded(t).Done():
		t.Fatal("the node kept running, want it to shut down")
	}
	errstest.OneLine(t, n.Err(), node.ErrStorage, config.DataDir, "append to the Raft log: create its next segment", "file exists", "restart the node")
	if _, err := n.Put(wait.Bounded(t), "k", nil); !errors.Is(err, node.ErrStorage) {
		t.Errorf("a write to the stopped node: %v; want %v", err, node.ErrStorage)
	}
	if _, err := n.Get(wait.Bounded(t), "k0"); !errors.Is(err, node.ErrStorage) {
		t.Errorf("a read from the stopped node: %v; want %v", err, node.ErrStorage)
	}
	if e, err := n.Get(wait.Bounded(t), "k0", node.Stale(0)); err != nil || e.Revision != acknowledged["k0"] {
		t.Errorf("a stale read from the stopped node: revision %d, %v; want %d", e.Revision, err, acknowledged["k0"])
	}
	if reason := clustertest.Inside(n).Unready(); !strings.Contains(reason, "the node shut down after a failure: cannot write to the data directory") {
		t.Errorf("the node is unready because %q, want the storage failure", reason)
	}
	if err := w.Err(); err != nil {
		t.Errorf("the node's watcher ended: %v", err)
	}
	clustertest.Stop(t, n)

	for _, path := range obstacles {
		if err := os.Remove(path); err != nil {
			t.Fatal(err)
		}
	}
	n = clustertest.StartReady(t, config)
	if n.Err() != nil {
		t.Errorf("the node failed right after its start: %v", n.Err())
	}
	for key, revision := range acknowledged {
		if e, err := n.Get(wait.Bounded(t), key); err != nil || e.Revision != revision || len(e.Value) != size {
			t.Fatalf("the acknowledged write of %s at %d is lost: %d bytes at %d, %v", key, revision, len(e.Value), e.Revision, err)
		}
	}
	clustertest.Put(t, n, "after", "x")
}
