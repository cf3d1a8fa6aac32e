package delivery

import (
	"errors"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestMessageDuringAPartialWrite: what a socket did not take precedes the messages that were held
// during that write. The socket blocks for a while, so that one arrives just then. If it comes too
// late, the test passes.
func TestMessageDuringAPartialWrite(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	c := r.subscribe("watch.k")
	raw, err := c.inServer().Conn().(*net.TCPConn).SyscallConn()
	r.check(err)
	setBlocking := func(blocking bool) {
		timeout := syscall.NsecToTimeval(int64(300 * time.Millisecond))
		r.check(raw.Control(func(fd uintptr) {
			err = errors.Join(syscall.SetNonblock(int(fd), !blocking), syscall.SetsockoptTimeval(int(fd), syscall.SOL_SOCKET, syscall.SO_SNDTIMEO, &timeout))
		}))
		r.check(err)
	}
	large := strings.Repeat("x", 12*socketBuffer)
	c.stall()
	r.pause()
	r.publish("watch.k", "first", large)
	setBlocking(true)
	r.resume()
	w := r.stream("watch.k").recipients[0].writer
	wait.Eventually(t, "the write begins", func() bool {
		w.client.Lock()
		defer w.client.Unlock()
		return w.heldBytes == 0
	})
	r.publish("watch.k", "last")
	setBlocking(false)
	w.queue.wait()
	c.unstall()
	c.expect("first", large, "last")
}
