//go:build unix

package datadir

import "golang.org/x/sys/unix"

// writable returns an error if this user cannot create files in a directory. It does not try to
// create one.
func writable(dir string) error { return unix.Access(dir, unix.W_OK|unix.X_OK) }
