//go:build !unix

package atomicfile

import (
	"io/fs"
	"os"
)

func copyAccess(file *os.File, _ string, old fs.FileInfo) error { return file.Chmod(old.Mode().Perm()) }

func lock(*os.File) bool { return false }
