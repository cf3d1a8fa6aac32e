//go:build !linux

package tcpsock

import (
	"net"
	"time"
)

// Supported reports whether the functions have an effect on this system.
const Supported = false

// StateOf returns the zero state.
func StateOf(net.Conn) State { return State{} }

// Queued returns 0.
func Queued(net.Conn) int64 { return 0 }

// Unread returns 0.
func Unread(net.Conn) int64 { return 0 }

// LimitRate does nothing.
func LimitRate(net.Conn, float64) {}

// ResendSooner does nothing.
func ResendSooner(net.Conn) {}

// LimitBackoff does nothing.
func LimitBackoff(net.Conn, time.Duration) (lift func()) { return func() {} }
