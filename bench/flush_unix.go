//go:build unix

package main

import "syscall"

// flushDisks writes all pending data, so that a sample does not pay for earlier ones.
func flushDisks() { syscall.Sync() }
