// Package datadir manages a node's data directory: its lock, the paths of its files, and the small
// records in it. These say which node the directory belongs to, whether the node is joining a cluster,
// and up to which revision events were published. The package also turns errors of the file system into
// advice for the operator.
//
// Package raftstore manages the Raft log and the snapshots.
package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Dir is a locked data directory. For a node in memory it is nil; methods that allow that say so.
//
//	LOCK           held by the process that uses it
//	raft/          log segments, and Raft's term and vote
//	snapshots/     snapshots of the state machine
//	announced      revision up to which events were published
//	joining        exists while the node joins a cluster
//	restore-*.part a backup that is being received
//	identity       the node and cluster that the directory belongs to
//	routes         where the brokers of the other members listen
type Dir struct {
	Path   string
	lock   *flock.Flock
	copied bool // see [OpenCopy]
}

// Open creates the directory at path if it does not exist, locks it, and checks that it is writable.
func Open(path string) (*Dir, error) {
	fail := func(what string, err error) (*Dir, error) {
		return nil, fmt.Errorf("%w %s: %s: %w", errs.ErrDataDir, path, what, err)
	}
	if err := os.MkdirAll(path, 0o750); err != nil {
		return fail("cannot be created; use a path that this user may write to", err)
	}
	d := &Dir{Path: path, lock: flock.New(filepath.Join(path, "LOCK"))}
	locked, err := d.lock.TryLock()
	switch {
	case err != nil:
		return fail("not writable; check its owner and permissions", err)
	case !locked:
		return nil, fmt.Errorf("%w %s: another process is using it; stop that process, or use a separate directory for this node", errs.ErrDataDir, path)
	}
	if err := errors.Join(os.MkdirAll(d.Raft(), 0o750), d.dropSpools()); err != nil {
		d.Close()
		return fail("not writable; check its owner and permissions", err)
	}
	// Files that exist may be writable although no new ones can be created.
	if err := Probe(path); err != nil {
		d.Close()
		return fail("not writable; "+Remedy(err), err)
	}
	return d, nil
}

// Probe creates a file in dir and removes it.
func Probe(dir string) error {
	f, err := os.CreateTemp(dir, "probe")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// Raft returns the directory of the Raft log.
func (d *Dir) Raft() string { return filepath.Join(d.Path, "raft") }

// Snapshots returns the directory of the snapshots.
func (d *Dir) Snapshots() string { return filepath.Join(d.Path, "snapshots") }

// Identity returns the path of the [IdentityFile].
func (d *Dir) Identity() string { return filepath.Join(d.Path, "identity") }

// Published returns the path of the record that [Published] keeps.
func (d *Dir) Published() string { return filepath.Join(d.Path, "announced") }

// CheckBegun fails if the directory may have voted, but has no Raft log. Without the log the node does
// not know how it voted, nor which entries it acknowledged; a snapshot does not tell. The directory may
// be nil.
func (d *Dir) CheckBegun(i *IdentityFile) error {
	if d == nil {
		return nil
	}
	if snapshots, _ := os.ReadDir(d.Snapshots()); !i.begun() && len(snapshots) == 0 {
		return nil
	}
	if _, err := os.Stat(filepath.Join(d.Raft(), metadb.FileName)); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("%w: the Raft log in %s is missing; if it is on a disk that is not mounted, mount that; if it is lost, keep the other files; %s", errs.ErrCorrupt, d.Raft(), startAnew)
}

// startAnew tells an operator how to replace a data directory that cannot be used. It does not suggest
// to delete the directory, which may hold the only copy of the data. Nor does it suggest to restore an
// older copy of the directory: that would vote and has forgotten what it acknowledged.
const startAnew = "if the cluster has other members, remove this one (watchcast remove) and start it with a new directory and --join; otherwise start it with a new directory and restore a backup (watchcast restore); watchcast backup --data may still be able to create one from this directory"

// Close unlocks the directory.
func (d *Dir) Close() error { return d.lock.Close() }

// OpenStopped locks the directory of a node that is not running. It does not change the directory.
func OpenStopped(path string) (*Dir, error) {
	d := &Dir{Path: path, lock: flock.New(filepath.Join(path, "LOCK"), flock.SetFlag(os.O_RDONLY))}
	if _, err := os.Stat(d.Raft()); err != nil {
		return nil, fmt.Errorf("%w %s: not the data directory of a node: %w", errs.ErrDataDir, path, err)
	}
	locked, err := d.lock.TryRLock()
	switch {
	case errors.Is(err, fs.ErrNotExist): // a copy of a data directory may lack the lock file
	case err != nil:
		return nil, fmt.Errorf("%w %s: cannot be read; check its owner and permissions: %w", errs.ErrDataDir, path, err)
	case !locked:
		return nil, fmt.Errorf("%w %s: a node is using it; stop that node first", errs.ErrDataDir, path)
	}
	return d, nil
}

// OpenCopy returns the Dir for a copy of a data directory. It does not lock the copy, which no other
// process may use.
func OpenCopy(path string) *Dir { return &Dir{Path: path, copied: true} }
