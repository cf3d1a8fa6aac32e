// Package atomicfile replaces files so that readers, and a restart after a crash, see either the
// old content or all of the new content.
//
// The content is written to a temporary file in the same directory, synced, and renamed. A replaced
// file keeps its mode and, on Unix, its owner and group. On Linux it also keeps its ACL and
// security label. If access cannot be preserved, the old file stays and the error explains why. A
// symbolic link is replaced, not followed.
//
// Errors are of type [*fs.PathError] and refer to the destination, not to the temporary file.
package atomicfile

import (
	"crypto/rand"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"syscall"
)

// Pending is a temporary file that becomes its destination on [Pending.Commit]. Defer
// [Pending.Discard].
type Pending struct {
	*os.File
	// NoSync omits both fsyncs. Readers still never see partial content, but a power failure can
	// lose the file.
	NoSync bool

	path     string
	replaces bool // it gets the access of a regular file at path
	renamed  bool
}

// Create starts to replace path by way of the temporary file temp, which must be in the same
// directory. It removes a leftover file at temp. If path is not an existing regular file, it is
// created with mode, less the umask.
func Create(path, temp string, mode fs.FileMode) (*Pending, error) {
	return create(path, temp, mode, false)
}

func create(path, temp string, mode fs.FileMode, asNew bool) (*Pending, error) {
	old, err := os.Lstat(path)
	p := &Pending{path: path, replaces: !asNew && err == nil && old.Mode().IsRegular()}
	if p.replaces {
		mode = 0o600 // a descriptor opened before the access is copied would stay valid
	}
	const exclusive = os.O_RDWR | os.O_CREATE | os.O_EXCL
	if p.File, err = os.OpenFile(temp, exclusive, mode); err != nil {
		if left, missing := os.Lstat(temp); missing == nil && !left.IsDir() && os.Remove(temp) == nil {
			p.File, err = os.OpenFile(temp, exclusive, mode)
		}
	}
	if err != nil {
		if errors.Is(err, fs.ErrExist) {
			return nil, err // the temporary name is the cause
		}
		return nil, pathError("write", path, err)
	}
	if p.replaces {
		if err := copyAccess(p.File, path, old); err != nil {
			p.Discard()
			return nil, pathError("replace", path, err)
		}
	}
	return p, nil
}

// Commit syncs the file, renames it to its destination, and syncs the directory.
func (p *Pending) Commit() error {
	if err := p.finish(nil); err != nil {
		return err
	}
	if err := p.rename(); err != nil || p.NoSync {
		return err
	}
	return syncDir(filepath.Dir(p.path))
}

// Put writes data and commits the file, or discards it on an error.
func (p *Pending) Put(data []byte) error {
	defer p.Discard()
	if _, err := p.Write(data); err != nil {
		return pathError("write", p.path, err)
	}
	return p.Commit()
}

// Discard removes the temporary file. It does nothing after a commit, or if p is nil.
func (p *Pending) Discard() {
	if p != nil && !p.renamed {
		p.Close()
		os.Remove(p.Name())
	}
}

// finish syncs and closes the temporary file. err is the outcome of writing it.
func (p *Pending) finish(err error) error {
	if err == nil && !p.NoSync {
		err = fsync(p.File)
	}
	if err == nil {
		err = p.Close()
	}
	return pathError("write", p.path, err)
}

func (p *Pending) rename() error { return p.finishRename(os.Rename(p.Name(), p.path)) }

// finishRename records and explains the outcome of renaming the temporary file.
func (p *Pending) finishRename(err error) error {
	if errors.Is(err, syscall.EBUSY) {
		err = errors.New("the file is a mount point; mount its directory instead")
	}
	p.renamed = err == nil
	return pathError("write", p.path, err)
}

// WriteFile replaces the content of path. A new file is created with mode.
func WriteFile(path string, data []byte, mode fs.FileMode) error {
	p, err := Create(path, RandomTemp(path), mode)
	if err != nil {
		return err
	}
	return p.Put(data)
}

// RandomTemp returns an unused temporary path for path. The name is hidden and does not have the
// extension of path, so that a program that reads *.conf does not read it.
func RandomTemp(path string) string {
	return filepath.Join(filepath.Dir(path), ".watchcast-"+rand.Text()+".part")
}

// fsync is a variable so that tests can observe it.
var fsync = (*os.File).Sync

// syncDir makes the renames in a directory durable, where that is possible: not on Windows, on some
// network file systems, or in a directory that may be written but not read.
func syncDir(path string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	dir, err := os.Open(path)
	if err == nil {
		err = fsync(dir)
		dir.Close()
	}
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, syscall.EINVAL) {
		return nil
	}
	return err
}

// pathError attributes err to path, dropping the name of the temporary file.
func pathError(op, path string, err error) error {
	switch e := err.(type) {
	case nil:
		return nil
	case *fs.PathError:
		err = e.Err
	case *os.LinkError:
		err = e.Err
	}
	return &fs.PathError{Op: op, Path: path, Err: err}
}
