package datadir

import (
	"os"
	"runtime"
)

// HoldSpace opens a file that is about to be deleted. The deletion is then quick, and closing the
// result frees the space. That can take a millisecond per megabyte, if the file system discards the
// blocks.
//
// After a failure, and on Windows, which cannot delete an open file, it returns nil. The methods of a
// nil file only return an error.
func HoldSpace(path string) *os.File {
	if runtime.GOOS == "windows" {
		return nil
	}
	f, _ := os.OpenFile(path, os.O_WRONLY, 0)
	return f
}
