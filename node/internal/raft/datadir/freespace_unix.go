//go:build linux || darwin

package datadir

import "golang.org/x/sys/unix"

// FreeSpace returns how many bytes this process can still write to the file system of a directory.
func FreeSpace(dir string) (bytes float64, err error) {
	var s unix.Statfs_t
	err = unix.Statfs(dir, &s)
	return float64(s.Bavail) * float64(s.Bsize), err
}

// SameDisk reports whether two directories are in the same file system.
func SameDisk(a, b string) bool {
	var first, second unix.Stat_t
	return unix.Stat(a, &first) == nil && unix.Stat(b, &second) == nil && first.Dev == second.Dev
}
