package atomicfile

import (
	"cmp"
	"context"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
)

// File is the new content of a file in a directory.
type File struct {
	Name  string
	Data  []byte
	Mode  fs.FileMode // of a new file, regardless of the umask
	Owner *Owner      // if not nil, it also replaces the owner of an existing file
	ACL   ACL         // of a new file; if nil, it inherits the directory's default ACL
	AsNew bool        // an existing file does not pass on its mode, owner and ACL
}

// ACL holds the extended attributes that control access to a file. See [Dir.Save].
type ACL map[string][]byte

// Owner is a user and a group. An ID of -1 leaves that one unchanged.
type Owner struct{ UID, GID int }

// matches reports whether a file has this owner. Every file matches nil.
func (o *Owner) matches(info fs.FileInfo) bool {
	actual := OwnerOf(info)
	return o == nil || actual == nil || (o.UID < 0 || o.UID == actual.UID) && (o.GID < 0 || o.GID == actual.GID)
}

// parallelWrites is the number of files written concurrently, because each waits for its own fsync.
const parallelWrites = 16

// Replace replaces files in dir. Nothing changes until all new content is on disk, so a full disk
// leaves every file as it was. temp returns the temporary path for a destination, as [RandomTemp]
// does.
func Replace(ctx context.Context, dir string, files []File, temp func(path string) string) error {
	return replace(ctx, dir, files, temp, nil, func(pending []*Pending) error {
		for _, p := range pending {
			if err := p.rename(); err != nil {
				return err
			}
		}
		return syncDir(dir)
	})
}

// replace writes the new content, and runs first, which may be nil, at the same time. If both
// succeed, it calls commit with the temporary file of each of files.
func replace(ctx context.Context, dir string, files []File, temp func(path string) string, first func() error, commit func([]*Pending) error) error {
	pending := make([]*Pending, len(files))
	defer func() {
		for _, p := range pending {
			p.Discard()
		}
	}()
	var firstErr error
	var wg sync.WaitGroup
	if first != nil {
		wg.Go(func() { firstErr = first() })
	}
	err := stageAll(ctx, dir, files, temp, pending)
	wg.Wait()
	if err = cmp.Or(firstErr, err); err != nil {
		return err
	}
	return commit(pending)
}

// stageAll fills pending with the temporary files, and returns once they are on disk.
func stageAll(ctx context.Context, dir string, files []File, temp func(path string) string, pending []*Pending) error {
	self, err := os.Open(dir)
	if err == nil {
		defer self.Close()
	}
	if err == nil && canSyncTogether(self, len(files)) {
		if err := stageEach(ctx, dir, files, temp, pending, true); err != nil || syncFileSystem(self) == nil {
			return err
		}
		// The error may belong to any file in the file system. Only an fsync tells, and only through the
		// descriptor that wrote the data, so the files are written again.
		for _, p := range pending {
			p.Discard()
		}
		clear(pending)
	}
	return stageEach(ctx, dir, files, temp, pending, false)
}

// stageEach writes the temporary files, and syncs each unless the caller will sync them together.
func stageEach(ctx context.Context, dir string, files []File, temp func(path string) string, pending []*Pending, together bool) error {
	workers := min(parallelWrites, len(files))
	if together {
		workers = 2 // more would only wait for the directory's lock
	}
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < len(files) && errs[w] == nil; i += workers {
				if errs[w] = context.Cause(ctx); errs[w] == nil {
					path := filepath.Join(dir, files[i].Name)
					pending[i], errs[w] = stage(path, temp(path), files[i], together)
				}
			}
		})
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// stage writes and closes the temporary file for f, and syncs it unless the caller will.
func stage(path, temp string, f File, noSync bool) (*Pending, error) {
	p, err := create(path, temp, 0o600, f.AsNew) // private until it has its group and ACL
	if err != nil {
		return nil, err
	}
	p.NoSync = noSync
	if f.Owner != nil {
		if err := p.Chown(f.Owner.UID, f.Owner.GID); err != nil {
			return p, pathError("set the owner of", path, err)
		}
	}
	if !p.replaces && f.ACL != nil {
		err = setACL(p.File, f.ACL)
	}
	if !p.replaces && err == nil {
		err = p.Chmod(f.Mode)
	}
	if err == nil {
		_, err = p.Write(f.Data)
	}
	return p, p.finish(err)
}
