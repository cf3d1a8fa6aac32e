package storage_test

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// rewritten is a file that Raft writes before it reads its log, so it may change.
const rewritten = clustertest.MetaFile

const (
	corruptKeys   = 20
	corruptRounds = 5
)

// populatedImage returns a cleanly stopped node's directory, and the revision of each key.
func populatedImage(t *testing.T, more func(*node.Node)) (clustertest.Image, [corruptKeys]uint64) {
	t.Helper()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	var revisions [corruptKeys]uint64
	for i := range corruptKeys * corruptRounds {
		revisions[i%corruptKeys] = clustertest.Put(t, n, fmt.Sprintf("key.%d", i%corruptKeys), fmt.Sprint(i))
	}
	more(n)
	clustertest.Stop(t, n)
	return clustertest.ReadImage(t, config.DataDir), revisions
}

func wantAll(t *testing.T, n *node.Node, revisions [corruptKeys]uint64) {
	t.Helper()
	for i, revision := range revisions {
		clustertest.WantValue(t, n, fmt.Sprintf("key.%d", i), fmt.Sprint(corruptKeys*(corruptRounds-1)+i), revision)
	}
}

// TestCorruptLog: a node whose log has lost entries reports the corruption. It changes nothing, so
// that the log can still be repaired.
func TestCorruptLog(t *testing.T) {
	t.Parallel()
	whole, revisions := populatedImage(t, func(*node.Node) {})
	cut := func(name string, size int) func(clustertest.Image) {
		return func(files clustertest.Image) { files[name] = files[name][:size] }
	}
	segment := len(whole[clustertest.SegmentFile])
	for _, c := range []struct {
		name   string
		damage func(clustertest.Image)
	}{
		{"no metadata", func(files clustertest.Image) { delete(files, clustertest.MetaFile) }},
		{"empty metadata", cut(clustertest.MetaFile, 0)},
		{"metadata cut in its first page", cut(clustertest.MetaFile, 1000)},
		{"metadata cut behind a page", cut(clustertest.MetaFile, 8192)},
		{"metadata cut after three pages", cut(clustertest.MetaFile, 12288)}, // of 4 or 6; the last two are used alternately
		{"metadata zeroed", func(files clustertest.Image) { clear(files[clustertest.MetaFile]) }},
		{"metadata is text", func(files clustertest.Image) { files[clustertest.MetaFile] = []byte(strings.Repeat("garbage\n", 4096)) }},
		{"no segment", func(files clustertest.Image) { delete(files, clustertest.SegmentFile) }},
		{"empty segment", cut(clustertest.SegmentFile, 0)},
		{"segment zeroed", func(files clustertest.Image) { clear(files[clustertest.SegmentFile]) }},
		{"segment cut in its head", cut(clustertest.SegmentFile, 20)},
		{"segment cut in the middle", cut(clustertest.SegmentFile, segment/2)},
		{"segment cut at its end", cut(clustertest.SegmentFile, segment-100)},
		{"last entry damaged", func(files clustertest.Image) { files[clustertest.SegmentFile][segment-90] ^= 0xff }},
		{"a segment too many", func(files clustertest.Image) { files["raft/00000000000000000500-0000000000000007.wal"] = []byte("x") }},
		{"a segment with a strange name", func(files clustertest.Image) { files["raft/strange.wal"] = []byte("x") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			damaged := whole.Clone()
			c.damage(damaged)
			damaged.Write(t, config.DataDir)
			for range 2 { // the second attempt must report the same corruption
				_, err := node.Start(wait.Bounded(t), config)
				errstest.OneLine(t, err, node.ErrCorrupt, config.DataDir, "backup --data", "--from-backup")
				damaged.WantUnchanged(t, config.DataDir, "")
			}
			whole.Write(t, config.DataDir)
			for name := range damaged {
				if _, ok := whole[name]; !ok {
					if err := os.Remove(filepath.Join(config.DataDir, name)); err != nil {
						t.Fatal(err)
					}
				}
			}
			wantAll(t, clustertest.StartReady(t, config), revisions)
		})
	}
}

// TestTornWrite: if a crash cut the last write short, the node starts with everything that was
// acknowledged.
func TestTornWrite(t *testing.T) {
	t.Parallel()
	whole, revisions := populatedImage(t, func(*node.Node) {})
	for _, c := range []struct {
		name   string
		damage func(clustertest.Image)
	}{
		{"garbage behind the end", func(files clustertest.Image) {
			files[clustertest.SegmentFile] = append(files[clustertest.SegmentFile], bytes.Repeat([]byte("torn"), 50)...)
		}},
		{"half an entry behind the end", func(files clustertest.Image) {
			files[clustertest.SegmentFile] = append(files[clustertest.SegmentFile], 1, 0, 0, 0, 200, 0, 0, 0, 'x')
		}},
		{"a snapshot that was not finished", func(files clustertest.Image) {
			files["snapshots/2-50-1700000000000.tmp/state.bin"] = []byte("WCAST")
		}},
		{"a record that was not finished", func(files clustertest.Image) { files["announced.new"] = []byte("{") }},
		{"a check that was not finished", func(files clustertest.Image) { files["raft/check/wal-meta.db"] = []byte("x") }},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			damaged := whole.Clone()
			c.damage(damaged)
			damaged.Write(t, config.DataDir)
			wantAll(t, clustertest.StartReady(t, config), revisions)
		})
	}
}

// TestCorruptSnapshot corrupts snapshots of a node whose log starts after them.
func TestCorruptSnapshot(t *testing.T) {
	t.Parallel()
	whole, revisions := populatedImage(t, func(n *node.Node) {
		clustertest.KeepNoLog(t, n)
		clustertest.TakeSnapshot(t, n)
	})
	var state, meta string
	for name := range whole {
		switch {
		case strings.HasPrefix(name, "snapshots/") && strings.HasSuffix(name, "/state.bin"):
			state = name
		case strings.HasPrefix(name, "snapshots/") && strings.HasSuffix(name, "/meta.json"):
			meta = name
		}
	}
	for _, c := range []struct {
		name   string
		damage func(clustertest.Image)
	}{
		{"flipped byte", func(files clustertest.Image) { files[state][len(files[state])/2] ^= 1 }},
		{"cut short", func(files clustertest.Image) { files[state] = files[state][:len(files[state])/2] }},
		{"empty", func(files clustertest.Image) { files[state] = nil }},
		{"no metadata", func(files clustertest.Image) { delete(files, meta) }},
		{"garbage metadata", func(files clustertest.Image) { files[meta] = []byte("{") }},
		{"gone", func(files clustertest.Image) { delete(files, meta); delete(files, state) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.Single(t)
			damaged := whole.Clone()
			c.damage(damaged)
			damaged.Write(t, config.DataDir)
			for range 2 {
				_, err := node.Start(wait.Bounded(t), config)
				errstest.OneLine(t, err, node.ErrCorrupt, config.DataDir)
				damaged.WantUnchanged(t, config.DataDir, rewritten)
			}
			whole.Write(t, config.DataDir)
			wantAll(t, clustertest.StartReady(t, config), revisions)
		})
	}
}
