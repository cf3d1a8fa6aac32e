// Package datadir manages a node's data directory: its lock, its file paths and its small metadata
// records. These record which node owns the directory, whether a join is in progress, and the
// revision up to which events were published. The package also turns file system errors into advice
// for the operator.
//
// Package raftstore manages the Raft log and the snapshots.
package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// Dir is a locked data directory. It is nil for an in-memory node; the methods that accept a nil
// Dir say so.
//
//	LOCK           held by the process that uses it
//	raft/          log segments, and Raft's term and vote
//	snapshots/     snapshots of the state machine
//	announced      revision up to which events were published, and how far the log was synced
//	events         the recent events that the newest snapshot covers, from a clean stop until the next start
//	joining        exists while the node joins a cluster
//	local-token    logs in commands on this host; see package localtoken
//	restore-*.part a backup that is being received
//	identity       the node and cluster that the directory belongs to
//	routes         where the NATS servers of the other members listen
//	served         the NATS servers and subjects on which the node has served
//	stopped        why the node must not use this directory; see [Dir.RecordStop]
type Dir struct {
	Path       string
	standalone bool // see [Open]
	lock       *flock.Flock
	copied     bool // see [OpenCopy]
}

// Open creates the directory at path if it does not exist, locks it, and checks that it is
// writable. A standalone node has no Raft address, which changes the advice in errors.
func Open(path string, standalone bool) (*Dir, error) {
	fail := func(what string, err error) (*Dir, error) {
		return nil, fmt.Errorf("%w %s: %s: %w", errs.ErrDataDir, path, what, err)
	}
	if err := createDir(path); err != nil {
		return fail("cannot be created; use a path that this user may write to", err)
	}
	d := &Dir{Path: path, standalone: standalone, lock: flock.New(filepath.Join(path, "LOCK"))}
	locked, err := d.lock.TryLock()
	switch {
	case err != nil:
		return fail("not writable; check its owner and permissions", err)
	case !locked:
		return nil, fmt.Errorf("%w %s: another process is using it; stop that process, or use a separate directory for this node", errs.ErrDataDir, path)
	}
	if err := errors.Join(createDir(d.Raft()), createDir(d.Snapshots()), d.dropSpools()); err != nil {
		d.Close()
		return fail("not writable; check its owner and permissions", err)
	}
	// Existing files may be writable even if new ones cannot be created.
	if err := Probe(path); err != nil {
		d.Close()
		return fail("not writable; "+Remedy(err), err)
	}
	return d, nil
}

// createDir creates a directory and its parents, so that they survive a power failure.
func createDir(path string) error {
	var parents []string
	for p := filepath.Clean(path); filepath.Dir(p) != p; p = filepath.Dir(p) {
		if _, err := os.Stat(p); err == nil {
			break
		}
		parents = append(parents, filepath.Dir(p))
	}
	err := os.MkdirAll(path, 0o700)
	for _, parent := range parents {
		_ = SyncDir(parent) // it may not be readable
	}
	return err
}

// OpenStopped locks the directory of a node that is not running. It does not change the directory.
func OpenStopped(path string) (*Dir, error) {
	d := &Dir{Path: path, lock: flock.New(filepath.Join(path, "LOCK"), flock.SetFlag(os.O_RDONLY))}
	if _, err := os.Stat(d.Raft()); err != nil && !d.hasSnapshots() {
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

// OpenCopy returns the Dir for a copy of a data directory. It does not lock the copy, which no
// other process may use.
func OpenCopy(path string) *Dir { return &Dir{Path: path, copied: true} }

// Close unlocks the directory.
func (d *Dir) Close() error { return d.lock.Close() }

// Raft returns the directory of the Raft log.
func (d *Dir) Raft() string { return filepath.Join(d.Path, "raft") }

// Snapshots returns the directory of the snapshots.
func (d *Dir) Snapshots() string { return filepath.Join(d.Path, "snapshots") }

// ProtectSnapshots closes the directory of the snapshots to other users, as the log's directory is.
// Older releases let Raft create it, which makes it and its files world-readable. That exposes the
// values if the data directory existed before, with the usual mode 0755.
//
// It keeps the access that an operator may have given to a backup agent: that of the group and of
// ACL entries, and all of it if the data directory already keeps others out, or if the log's
// directory was also opened to them. If another user owns the snapshots, it closes the data
// directory instead, and fails if it cannot.
func (d *Dir) ProtectSnapshots() error { return d.protectSnapshots(others) }

// Permissions of other users.
const others, othersEnter = 0o007, 0o001

// protectSnapshots removes the given permissions. With none, it only tests whether it could.
func (d *Dir) protectSnapshots(remove fs.FileMode) error {
	isOpen := func(path string) bool {
		info, err := os.Stat(path)
		return err == nil && info.Mode()&othersEnter != 0
	}
	_, err := os.Readlink(d.Snapshots())
	isLink := err == nil // so the data directory does not cover it
	if isOpen(d.Raft()) || !isOpen(d.Path) && !isLink {
		return nil
	}
	protect := func(path string) error {
		info, err := os.Stat(path)
		if err != nil || info.Mode()&others == 0 {
			return nil // what cannot be read fails when it is opened
		}
		return os.Chmod(path, info.Mode()&^remove)
	}
	if err := protect(d.Snapshots()); err != nil && (isLink || protect(d.Path) != nil) {
		return fmt.Errorf("%w %s: other users can read the values in the snapshots; run chmod o-rwx %s: %w", errs.ErrDataDir, d.Path, d.Snapshots(), err)
	}
	return nil
}

// hasSnapshots looks for names such as 2-44-1500, and ignores others, such as the file with which
// Raft tests permissions.
func (d *Dir) hasSnapshots() bool {
	found, _ := fs.Glob(os.DirFS(d.Snapshots()), "*-*-*")
	return len(found) > 0
}

// Identity returns the path of the [IdentityFile].
func (d *Dir) Identity() string { return filepath.Join(d.Path, "identity") }

// Events returns the path of the events that a clean stop saves.
func (d *Dir) Events() string { return filepath.Join(d.Path, "events") }

// Published returns the path of the record that [Published] keeps.
func (d *Dir) Published() string { return filepath.Join(d.Path, "announced") }

// CheckBegun fails if the directory may have voted but has no Raft log. Without the log, the node
// cannot know how it voted or which entries it acknowledged, and a snapshot records neither. d may
// be nil.
func (d *Dir) CheckBegun(i *IdentityFile) error {
	if d == nil {
		return nil
	}
	if !i.begun() && !d.hasSnapshots() {
		return nil
	}
	if _, err := os.Stat(filepath.Join(d.Raft(), metadb.FileName)); !errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("%w: the Raft log in %s is missing; if it is on a disk that is not mounted, mount that; if it is lost, keep the other files; %s: %s does not exist",
		errs.ErrCorrupt, d.Raft(), d.replaceAdvice(), metadb.FileName)
}

// IsNew reports whether the identity and the snapshots show no trace of a cluster, or of an attempt
// to join one. The directory need not exist. If only the identity was lost, the log still has such
// traces.
func (d *Dir) IsNew(node string) bool {
	who, err := readIdentity(d.Identity(), node)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return false
	}
	return !who.Begun && who.InitialMembers == nil && !d.hasSnapshots() && !d.Joining()
}

// Owner returns the ID of the node that the directory belongs to, or "" if its identity cannot be
// read.
func (d *Dir) Owner() string {
	who, _ := readIdentity(d.Identity(), "")
	return who.Node
}

// Check returns why the node cannot use the directory at path, or nil. The directory need not
// exist. Check changes nothing, and does not detect whether another process is using the directory.
func Check(path, node string) error {
	there := path
	info, err := os.Stat(there)
	// Open creates missing directories, so look at the first parent that exists.
	for errors.Is(err, fs.ErrNotExist) && filepath.Dir(there) != there {
		there = filepath.Dir(there)
		info, err = os.Stat(there)
	}
	if err == nil && !info.IsDir() {
		err = syscall.ENOTDIR
	}
	if err == nil {
		err = writable(there)
	}
	if err != nil {
		return fmt.Errorf("%w %s: not writable; check its owner and permissions: %s: %w", errs.ErrDataDir, path, there, err)
	}
	d := &Dir{Path: path}
	if _, err := readIdentity(d.Identity(), node); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := d.protectSnapshots(0); err != nil {
		return err
	}
	return d.CheckStopped()
}

// CheckExisting returns why files cannot be created in a directory, or nil. It changes nothing.
func CheckExisting(path string) error {
	info, err := os.Stat(path)
	if err == nil && !info.IsDir() {
		err = &fs.PathError{Op: "open", Path: path, Err: syscall.ENOTDIR}
	}
	if err == nil {
		err = writable(path)
	}
	return err
}

// Probe creates a file in dir and removes it.
func Probe(dir string) error {
	f, err := os.CreateTemp(dir, "probe")
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(f.Name()))
}

// Named returns the paths of the entries in dir whose names have this prefix and suffix. It avoids
// [filepath.Glob], which would also interpret special characters in dir.
func Named(dir, prefix, suffix string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name := e.Name(); strings.HasPrefix(name, prefix) && strings.HasSuffix(name, suffix) {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return paths, err
}

// replaceFile replaces the content of a file atomically. With sync, the new content and the file's
// name are on disk when it returns.
func replaceFile(path string, data []byte, sync bool) error {
	f, err := atomicfile.Create(path, path+".new", 0o640)
	if err != nil {
		return err
	}
	f.NoSync = !sync
	return f.Put(data)
}

// syncFile syncs an existing file and its parent directory.
func syncFile(path string) error {
	if err := syncPath(path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

func syncPath(path string) error {
	mode := os.O_RDONLY
	if runtime.GOOS == "windows" { // which syncs only files that are open for writing
		mode = os.O_RDWR
	}
	f, err := os.OpenFile(path, mode, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// SyncDir syncs a directory's entries. It does nothing on Windows, which cannot sync directories.
func SyncDir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	return syncPath(path)
}

func RemoveAll(paths []string) (err error) {
	for _, path := range paths {
		err = errors.Join(err, os.RemoveAll(path))
	}
	return err
}
