//go:build unix

package node

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// isExposed reports whether every user on this host can read or change a file.
func isExposed(file string) bool {
	info, err := os.Stat(file)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	return exposes(info.Mode(), info.Sys().(*syscall.Stat_t).Uid, uint32(os.Geteuid())) && othersReach(file)
}

// exposes reports whether a mode exposes a file that belongs to owner, in a process that runs as
// self. Kubernetes and Docker mount secrets as world-readable files owned by root, so read access
// does not count for those.
func exposes(mode fs.FileMode, owner, self uint32) bool {
	readable, writable := mode&0o004 != 0, mode&0o002 != 0
	return writable || readable && owner == self && owner != 0
}

// othersReach reports whether every user may enter all the directories above a file.
func othersReach(file string) bool {
	path, err := filepath.Abs(file)
	if err == nil {
		path, err = filepath.EvalSymlinks(path)
	}
	for err == nil && path != filepath.Dir(path) {
		path = filepath.Dir(path)
		if info, err := os.Stat(path); err == nil && info.Mode()&0o001 == 0 {
			return false
		}
	}
	return true
}
