// Package listen opens TCP listeners.
package listen

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/watchcast/watchcast/internal/base/errno"
)

// inUseTimeout is how long TCP retries an address that is in use. Between fork and exec, a child
// process holds all of its parent's descriptors. That lasts milliseconds, or longer on a busy host.
const inUseTimeout = 250 * time.Millisecond

// TCP is like [net.Listen], but also succeeds if this process closed a listener on the address
// while it was starting a child process.
//
// Its clients fall back from Multipath TCP to plain TCP, because only that can be slowed down on a
// full link. The commands' go:debug lines do the same for the listeners of nats-server.
func TCP(addr string) (net.Listener, error) {
	var config net.ListenConfig
	config.SetMultipathTCP(false)
	for deadline := time.Now().Add(inUseTimeout); ; time.Sleep(time.Millisecond) {
		l, err := config.Listen(context.Background(), "tcp", addr)
		if !errors.Is(err, errno.AddrInUse) || time.Now().After(deadline) {
			return l, err
		}
	}
}
