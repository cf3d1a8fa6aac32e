// Package listen opens TCP listeners.
package listen

import (
	"errors"
	"net"
	"time"

	"github.com/watchcast/watchcast/internal/errno"
)

// inUseTimeout is how long TCP retries an address that is in use. Between fork and exec, a child
// process holds all of its parent's descriptors. That lasts milliseconds, or longer on a busy host.
const inUseTimeout = 250 * time.Millisecond

// TCP is like [net.Listen], but also succeeds if this process closed a listener on the address
// while it was starting a child process.
func TCP(addr string) (net.Listener, error) {
	for deadline := time.Now().Add(inUseTimeout); ; time.Sleep(time.Millisecond) {
		l, err := net.Listen("tcp", addr)
		if !errors.Is(err, errno.AddrInUse) || time.Now().After(deadline) {
			return l, err
		}
	}
}
