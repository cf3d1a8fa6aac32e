//go:build !unix

package atomicfile

import (
	"errors"
	"io/fs"
	"os"
)

// OwnerOf returns nil, because this system has no user IDs.
func OwnerOf(fs.FileInfo) *Owner { return nil }

func copyAccess(file *os.File, _ string, old fs.FileInfo) error { return file.Chmod(old.Mode().Perm()) }

func lock(*os.File) bool { return false }

func unlock(*os.File) {}

// TryLock is not supported on this system.
func TryLock(*os.File) error { return errors.ErrUnsupported }
