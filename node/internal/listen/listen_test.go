package listen

import (
	"errors"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/base/errno"
)

// TestAddressHeldByChild: a closed listener's descriptor stays open for a moment, as in a child
// process between fork and exec.
func TestAddressHeldByChild(t *testing.T) {
	t.Parallel()
	l, err := TCP("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	held, err := l.(*net.TCPListener).File()
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	l.Close()
	if l, err := net.Listen("tcp", addr); err == nil {
		l.Close()
		t.Fatal("the descriptor does not hold the address")
	}
	synctest.Test(t, func(t *testing.T) {
		time.AfterFunc(inUseTimeout/2, func() { held.Close() })
		l, err := TCP(addr)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		if _, err := TCP(addr); !errors.Is(err, errno.AddrInUse) {
			t.Errorf("listen on an address in use = %v, want EADDRINUSE", err)
		}
	})
}
