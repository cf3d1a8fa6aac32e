package errno

import "golang.org/x/sys/windows"

// Socket errors.
const (
	AddrInUse     = windows.WSAEADDRINUSE
	AddrNotAvail  = windows.WSAEADDRNOTAVAIL
	ConnRefused   = windows.WSAECONNREFUSED
	ConnReset     = windows.WSAECONNRESET
	WriteToClosed = windows.WSAECONNABORTED
)

// Disk errors.
const (
	DiskFull      = windows.ERROR_DISK_FULL
	QuotaExceeded = windows.ERROR_DISK_QUOTA_EXCEEDED
	ReadOnly      = windows.ERROR_WRITE_PROTECT
)
