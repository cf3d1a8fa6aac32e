// Package listen listens at TCP addresses.
package listen

import (
	"errors"
	"net"
	"syscall"
	"time"
)

// patience is how long an address may seem to be in use. While a program starts a child process, the child holds all
// that the program has open, until it runs its own program: milliseconds, more on a busy machine.
const patience = 250 * time.Millisecond

// TCP is like [net.Listen]. It also succeeds at an address where this program has just stopped to listen while it
// started a child process.
func TCP(addr string) (net.Listener, error) {
	for late := time.Now().Add(patience); ; time.Sleep(time.Millisecond) {
		l, err := net.Listen("tcp", addr)
		if !errors.Is(err, syscall.EADDRINUSE) || time.Now().After(late) {
			return l, err
		}
	}
}
