//go:build unix && !linux

package child

import "syscall"

func dieWithParent(*syscall.SysProcAttr) {}

func onlyZombies(int) bool { return false } // init reaps orphans on these systems
