//go:build !linux && !darwin

package datadir

import "errors"

// FreeSpace returns how many bytes this process can still write to the file system of a directory.
func FreeSpace(string) (bytes float64, err error) { return 0, errors.ErrUnsupported }

// SameDisk reports whether two directories are in the same file system.
func SameDisk(a, b string) bool { return true }
