//go:build unix

package filesync

import "golang.org/x/sys/unix"

// stampOf returns the stamp of a file, or the zero stamp if it cannot. The change time reveals even
// an edit that preserves the size and the modification time, as cp -p and rsync can.
func stampOf(path string) stamp {
	var s unix.Stat_t
	if unix.Lstat(path, &s) != nil {
		return stamp{}
	}
	return stamp{inode: uint64(s.Ino), size: s.Size, changed: s.Ctim.Nano()}
}
