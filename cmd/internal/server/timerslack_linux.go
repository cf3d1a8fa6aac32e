package server

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	kernelTimerSlack = 50 * time.Microsecond // Linux's default
	nodeTimerSlack   = time.Millisecond
)

// raiseTimerSlack lets the kernel coalesce the short sleeps of the Go runtime, which saves CPU time
// on a busy node. It keeps a slack that the operator has chosen. The setting affects the whole
// process, so package node leaves it alone.
func raiseTimerSlack() {
	if slack, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err != nil || time.Duration(slack) != kernelTimerSlack {
		return
	}
	// The slack is per thread, and new threads inherit it. In a binary that links cgo, the call
	// fails with ENOTSUP, and the node runs with the default.
	syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(nodeTimerSlack), 0)
}
