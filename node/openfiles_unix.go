//go:build unix

package node

import (
	"math"
	"syscall"
)

// openFiles returns the process's open-file limit. The Go runtime raises it to the hard limit at
// startup.
func openFiles() int {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return math.MaxInt32
	}
	return int(min(uint64(limit.Cur), math.MaxInt32))
}
