//go:build !linux

package httpapi

import "net"

func limitUnsent(*net.TCPConn, int) bool { return false }
