//go:build !linux

package main

import "syscall"

// dieWithParent has an effect only on Linux.
func dieWithParent() *syscall.SysProcAttr { return nil }
