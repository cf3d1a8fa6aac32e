//go:build !windows

package errno

import "syscall"

// Socket errors.
const (
	AddrInUse     = syscall.EADDRINUSE
	AddrNotAvail  = syscall.EADDRNOTAVAIL
	ConnRefused   = syscall.ECONNREFUSED
	ConnReset     = syscall.ECONNRESET
	WriteToClosed = syscall.EPIPE
)

// Disk errors.
const (
	DiskFull      = syscall.ENOSPC
	QuotaExceeded = syscall.EDQUOT
	ReadOnly      = syscall.EROFS
)
