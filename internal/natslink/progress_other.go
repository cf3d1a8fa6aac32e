//go:build !linux

package natslink

import "net"

func sendProgress(net.Conn) (acknowledged, queued int64) { return 0, 0 }
