//go:build unix

package node

import (
	"io/fs"
	"os"
	"syscall"
)

// saferMode returns the chmod argument that stops other users from reading or changing a secret
// file, or "" if the file is safe.
func saferMode(file string) string {
	info, err := os.Stat(file)
	if err != nil || !info.Mode().IsRegular() {
		return ""
	}
	return saferThan(info.Mode(), info.Sys().(*syscall.Stat_t).Uid, uint32(os.Geteuid()))
}

// saferThan is [saferMode] for a file that belongs to owner, in a process that runs as self.
// Kubernetes and Docker mount secrets as world-readable files owned by root, so read access is not
// reported for those.
func saferThan(mode fs.FileMode, owner, self uint32) string {
	readable, writable := mode&0o004 != 0, mode&0o002 != 0
	switch {
	case owner == self && (writable || readable && owner != 0):
		return "600"
	case writable:
		return "o-w" // with 600 this process could not read the file
	}
	return ""
}
