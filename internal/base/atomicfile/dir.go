package atomicfile

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

// TempPrefix starts the names of the temporary files and directories in a [Dir]. Only a writer that
// holds the lock may use it.
const TempPrefix = ".watchcast-tmp-"

// tempName ends with a tilde, because programs that read hidden files, such as logrotate, skip those
// of editors.
func tempName() string { return TempPrefix + rand.Text() + "~" }

// Dir is a locked directory: other processes that call [Lock] wait until it is closed. Its methods
// never follow a link out of the directory.
type Dir struct {
	*os.Root
	self   *os.File // holds the lock
	locked bool     // false if the file system cannot lock directories
}

// ErrLocked is returned by [TryLock].
var ErrLocked = errors.New("another process has locked the file")

// Lock opens a directory and waits for its lock.
func Lock(path string) (*Dir, error) {
	root, err := os.OpenRoot(path)
	if err != nil {
		return nil, pathError("open", path, err)
	}
	self, err := root.Open(".")
	if err != nil {
		root.Close()
		return nil, pathError("open", path, err)
	}
	return &Dir{root, self, lock(self)}, nil
}

// Close releases the lock.
func (d *Dir) Close() error {
	d.self.Close()
	return d.Root.Close()
}

// RunUnlocked releases the lock, calls f, and waits for the lock again. Other processes may change
// the directory in the meantime, and remove its temporary files.
func (d *Dir) RunUnlocked(f func() error) error {
	unlock(d.self)
	defer func() { d.locked = lock(d.self) }()
	return f()
}

// Path returns the path of a file in the directory.
func (d *Dir) Path(name string) string { return filepath.Join(d.Name(), name) }

// Exists reports whether the directory contains an entry with this name.
func (d *Dir) Exists(name string) bool {
	_, err := d.Lstat(name)
	return err == nil
}

// Contains reports whether f is a regular file with exactly its content, and its owner if it
// specifies one.
func (d *Dir) Contains(f File) bool {
	info, err := d.Lstat(f.Name)
	if err != nil || !info.Mode().IsRegular() || info.Size() != int64(len(f.Data)) || !f.Owner.matches(info) {
		return false
	}
	file, err := d.Open(f.Name)
	if err != nil {
		return false
	}
	defer file.Close()
	buffer := make([]byte, min(len(f.Data)+1, 64<<10)) // a copy of a large file would cost more than reading it
	for rest := f.Data; ; {
		n, err := file.Read(buffer)
		if err != nil || !bytes.HasPrefix(rest, buffer[:n]) {
			return err == io.EOF && len(rest) == 0
		}
		rest = rest[n:]
	}
}

// Save returns what [Dir.Replace] needs to recreate a regular file with the same access.
func (d *Dir) Save(name string) (f File, err error) {
	if f, err = d.Access(name); err == nil {
		f.Data, err = d.ReadFile(name)
	}
	return f, err
}

// Access is [Dir.Save] without the data.
func (d *Dir) Access(name string) (f File, err error) {
	info, err := d.Lstat(name)
	if err != nil {
		return f, err
	}
	if !info.Mode().IsRegular() {
		return f, errors.New("it is not a regular file; move it away")
	}
	f = File{Name: name, Mode: info.Mode().Perm(), Owner: OwnerOf(info)}
	f.ACL, err = readACL(d.Path(name))
	return f, err
}

// Replace is like the function [Replace], with temporary files that [Dir.Sweep] recognizes. Names may
// be paths with slashes, whose missing folders it creates like [Dir.MakeSubdir].
//
// It first removes the files in gone, and the folders in it that are then empty.
func (d *Dir) Replace(ctx context.Context, files []File, gone ...string) error {
	return d.ReplaceAfter(ctx, nil, files, gone...)
}

// ReplaceAfter is like [Dir.Replace], but changes nothing until first has succeeded. It calls first
// concurrently with writing the new content, so that both wait for the disk at the same time.
func (d *Dir) ReplaceAfter(ctx context.Context, first func() error, files []File, gone ...string) error {
	return replace(ctx, d.Name(), files, func(string) string { return d.Path(tempName()) }, first, func(pending []*Pending) error {
		changed := map[string]bool{".": true}                                      // the folders to sync
		for _, name := range slices.Backward(slices.Sorted(slices.Values(gone))) { // a folder after its contents
			if !d.IsFolder(path.Dir(name)) {
				continue
			}
			if err := d.Remove(name); err != nil && !errors.Is(err, fs.ErrNotExist) && !d.IsFolder(name) {
				return pathError("cannot delete", d.Path(name), err)
			}
			changed[path.Dir(name)] = true
		}
		for i, p := range pending {
			if err := d.makeFolders(path.Dir(files[i].Name), changed); err != nil {
				return err
			}
			if err := p.finishRename(d.Rename(filepath.Base(p.Name()), files[i].Name)); err != nil {
				return err
			}
			changed[path.Dir(files[i].Name)] = true
		}
		for folder := range changed {
			if !d.IsFolder(folder) {
				continue
			}
			if err := syncDir(d.Path(folder)); err != nil {
				return err
			}
		}
		return nil
	})
}

// IsFolder reports whether a path with slashes leads to a directory without following a link.
func (d *Dir) IsFolder(name string) bool {
	if name == "." {
		return true
	}
	info, err := d.Lstat(name)
	return err == nil && info.IsDir() && d.IsFolder(path.Dir(name))
}

// makeFolders creates a folder and those above it, and adds their parents to changed.
func (d *Dir) makeFolders(name string, changed map[string]bool) error {
	if d.IsFolder(name) {
		return nil
	}
	if err := d.makeFolders(path.Dir(name), changed); err != nil {
		return err
	}
	changed[path.Dir(name)] = true
	created, err := d.makeSubdir(name)
	if err == nil && !created && !d.IsFolder(name) {
		return pathError("write in", d.Path(name), errors.New("it is not a directory; move it away"))
	}
	return err
}

// ReplaceNested replaces a file in a subdirectory, which it creates if necessary.
func (d *Dir) ReplaceNested(f File) error {
	path, temp := d.Path(f.Name), tempName()
	if err := d.MakeSubdir(filepath.Dir(f.Name)); err != nil {
		return err
	}
	p, err := stage(path, d.Path(temp), f, false)
	defer p.Discard()
	if err != nil {
		return err
	}
	if err := d.Rename(temp, f.Name); err != nil { // unlike os.Rename, it stays inside if the subdirectory is a link
		return pathError("write", path, err)
	}
	return syncDir(filepath.Dir(path))
}

// MarkNested durably creates an empty file in a subdirectory, unless it exists. It cannot be
// partial, so it needs no temporary file, and all its syncs wait for the disk at the same time.
func (d *Dir) MarkNested(name string) error {
	created, err := d.makeSubdir(filepath.Dir(name))
	if err != nil {
		return err
	}
	var markErr, parentErr error
	var wg sync.WaitGroup
	if mark, err := d.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600); err == nil {
		defer mark.Close()
		wg.Go(func() { markErr = fsync(mark) })
	} else if !errors.Is(err, fs.ErrExist) {
		return pathError("write", d.Path(name), err)
	}
	if created {
		wg.Go(func() { parentErr = syncDir(d.Name()) })
	}
	err = syncDir(filepath.Dir(d.Path(name)))
	wg.Wait()
	return pathError("write", d.Path(name), cmp.Or(markErr, err, parentErr))
}

// MakeSubdir creates a subdirectory unless it exists. Where possible it gets the access of d, so
// that the users who may delete d still can.
func (d *Dir) MakeSubdir(name string) error {
	if created, err := d.makeSubdir(name); !created {
		return err
	}
	return syncDir(d.Name())
}

// makeSubdir leaves it to the caller to sync d.
func (d *Dir) makeSubdir(name string) (created bool, _ error) {
	if err := d.Mkdir(name, 0o700); errors.Is(err, fs.ErrExist) {
		return false, nil
	} else if err != nil {
		return false, pathError("write in", d.Name(), err)
	}
	sub, err := d.Open(name)
	if err != nil {
		return false, pathError("open", d.Path(name), err)
	}
	defer sub.Close()
	// In a sticky directory, users must not replace each other's files. If sub is not empty, somebody
	// has swapped it.
	if info, err := d.self.Stat(); err == nil && info.Mode()&(fs.ModeSticky|0o700) == 0o700 {
		if _, err := sub.Readdirnames(1); err == io.EOF && OwnerOf(info) != nil {
			if sub.Chown(-1, OwnerOf(info).GID) == nil {
				copyAccess(sub, d.Name(), info) // on failure it stays private
			}
			admit(sub, OwnerOf(info).UID)
		}
	}
	return true, nil
}

// RemoveNested removes a file in a subdirectory if it exists, and then the subdirectory if that is
// empty.
func RemoveNested(root *os.Root, name string) error {
	path := filepath.Join(root.Name(), name)
	if err := root.Remove(name); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return pathError("cannot delete", path, err)
	}
	err := syncDir(filepath.Dir(path))
	root.Remove(filepath.Dir(name))
	return err
}

// Sweep removes the temporary files of a killed process. Without a lock, recent ones may still be
// in use, and stay.
func (d *Dir) Sweep() {
	names, _ := d.self.Readdirnames(-1) // on failure they stay until the next sweep
	for _, name := range names {
		if !strings.HasPrefix(name, TempPrefix) {
			continue
		}
		if info, err := d.Lstat(name); err == nil && (d.locked || time.Since(info.ModTime()) > time.Hour) {
			d.RemoveAll(name)
		}
	}
}
