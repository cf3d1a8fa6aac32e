//go:build unix

package writelog

import (
	"os"
	"syscall"
)

// isDeleted reports whether an open file no longer has any name.
func isDeleted(f *os.File) bool {
	info, err := f.Stat()
	return err == nil && info.Sys().(*syscall.Stat_t).Nlink == 0
}
