package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/watchcast/watchcast/internal/atomicfile"
)

// Named returns the paths of the entries of a directory whose names have this prefix and suffix.
// [filepath.Glob] would not do: it also interprets special characters in dir.
func Named(dir, prefix, suffix string) (paths []string, err error) {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if name := e.Name(); strings.HasPrefix(name, prefix) && strings.HasSuffix(name, suffix) {
			paths = append(paths, filepath.Join(dir, name))
		}
	}
	return paths, err
}

// replaceFile replaces the content of a file atomically. With sync, the new content and the file's name
// are on the disk when it returns.
func replaceFile(path string, data []byte, sync bool) error {
	f, err := atomicfile.Create(path, path+".new", 0o640)
	if err != nil {
		return err
	}
	f.NoSync = !sync
	return f.Put(data)
}

// syncFile syncs an existing file and the directory that has its name.
func syncFile(path string) error {
	if err := syncPath(path); err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// SyncDir syncs the names in a directory. On Windows it does nothing, because directories cannot be
// synced there.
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

// Remedy returns advice for the operator about an error of the file system.
func Remedy(err error) string {
	switch {
	case IsFull(err):
		return "free up disk space, or raise the limit"
	case isReadOnly(err):
		return "check the mount, its owner and permissions"
	case IsNoFileLeft(err):
		return "raise the open-file limit (ulimit -n); each client uses one file"
	}
	return "check the disk for errors"
}

// IsFull reports whether err says that the disk, or the user's quota or file size limit, is exhausted.
func IsFull(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || errors.Is(err, syscall.EFBIG)
}

// IsNoFileLeft reports whether err says that too many files are open.
func IsNoFileLeft(err error) bool {
	return errors.Is(err, syscall.EMFILE) || errors.Is(err, syscall.ENFILE)
}

func isReadOnly(err error) bool {
	return errors.Is(err, syscall.EROFS) || errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.EPERM)
}
