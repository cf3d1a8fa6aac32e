package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raftstore"
)

// DirBackup describes a backup of a data directory.
type DirBackup struct {
	fsm.BackupInfo
	// Term is the term of the last log entry in the backup. If several nodes survive, use the backup with the
	// highest term and, among those, the highest revision. It contains every acknowledged write that any of
	// them stored.
	Term uint64
}

// BackupDir writes the state in the data directory of a stopped node, as [Node.Backup] does for a running
// one. It is for the last nodes of a cluster that has permanently lost its quorum. Such a node serves nothing
// after a restart, because it cannot know which entries at the end of its log are committed.
//
// The backup includes every log entry, and therefore all acknowledged writes that this node has stored. It
// may also include some writes at the end whose outcome was never reported to a client.
//
// BackupDir does not change the directory. It reads a copy of the log and the snapshots, which it creates in
// scratch ([os.TempDir] if that is empty) and then removes. The error wraps [ErrDataDir] if a node is using
// the directory or if there is none, or [ErrCorrupt], or it is the cause of ctx.
func BackupDir(ctx context.Context, dir, scratch string, out io.Writer) (info DirBackup, err error) {
	d, err := datadir.OpenStopped(dir)
	if err != nil {
		return info, err
	}
	defer func() { err = errors.Join(err, d.Close()) }()
	work, err := os.MkdirTemp(scratch, ".watchcast-*.part")
	if err != nil {
		return info, fmt.Errorf("node: cannot create a copy of %s: %w", dir, err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(work)) }()
	for _, part := range []string{d.Raft(), d.Snapshots()} {
		err := os.CopyFS(filepath.Join(work, filepath.Base(part)), untilFS{ctx, os.DirFS(part)})
		switch {
		case err == nil, errors.Is(err, fs.ErrNotExist):
		case datadir.IsFull(err):
			return info, fmt.Errorf("node: %s does not have enough space for a copy of %s: %w", filepath.Dir(work), part, err)
		default:
			return info, fmt.Errorf("node: copy %s: %w", part, err)
		}
	}
	b, term, err := stateIn(ctx, datadir.OpenCopy(work))
	if err != nil {
		return info, &copyError{err, work, dir}
	}
	info = DirBackup{b.Info(), term}
	if info.Cluster.ID == "" {
		return info, fmt.Errorf("%w %s: it has no state; has its node ever been a member of a cluster?", errs.ErrDataDir, dir)
	}
	_, err = b.WriteTo(lifecycle.Writer(ctx, out))
	return info, err
}

// stateIn returns the state from the log and snapshots in dir, and the term of the last entry.
func stateIn(ctx context.Context, dir *datadir.Dir) (_ *fsm.Backup, term uint64, err error) {
	s, err := raftstore.Open(dir, hclog.NewNullLogger(), func(error) {}) // nothing is written
	if err != nil {
		return nil, 0, err
	}
	defer func() { err = errors.Join(err, s.Close()) }()
	return s.State(ctx, dir)
}

// untilFS is a file system that opens no files once ctx has ended.
type untilFS struct {
	ctx context.Context
	fs.FS
}

func (f untilFS) Open(name string) (fs.File, error) {
	if f.ctx.Err() != nil {
		return nil, context.Cause(f.ctx)
	}
	return f.FS.Open(name)
}

// copyError is an error about a copy of a directory. Its text names the original.
type copyError struct {
	error
	copy, of string
}

func (e *copyError) Error() string { return strings.ReplaceAll(e.error.Error(), e.copy, e.of) }
func (e *copyError) Unwrap() error { return e.error }
