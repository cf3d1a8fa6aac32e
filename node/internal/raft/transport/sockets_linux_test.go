package transport

import (
	"log/slog"
	"net"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestAllConnectionsAreProtected checks the one option of tcpsock.ResendSooner that every kernel has.
func TestAllConnectionsAreProtected(t *testing.T) {
	port, err := Listen("127.0.0.1:0", nil, nil, NewConnLimit("Raft", 10, slog.New(slog.DiscardHandler)))
	if err != nil {
		t.Fatal(err)
	}
	defer port.Close()
	var dialed Sockets
	layer, client := NewLayer(port.Raft, LayerOptions{Dialed: &dialed}), NewClient(nil, nil, nil, nil, Budget{})
	defer client.Close()
	client.Dialed = &dialed
	forRaft, err := layer.connect(port.Addr().String(), wait.Timeout)
	if err != nil {
		t.Fatal(err)
	}
	forHTTP, err := client.pooled.Transport.(proofTransport).DialContext(t.Context(), "tcp", port.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "both ends list both connections", func() bool { return len(dialed.List()) == 2 && len(port.Accepted.List()) == 2 })
	for _, conn := range append(dialed.List(), port.Accepted.List()...) {
		raw, err := conn.(*net.TCPConn).SyscallConn()
		if err != nil {
			t.Fatal(err)
		}
		var on int
		raw.Control(func(fd uintptr) {
			on, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_THIN_LINEAR_TIMEOUTS)
		})
		if on != 1 {
			t.Errorf("the connection from %s still backs off after each loss: %v", conn.LocalAddr(), err)
		}
	}
	forRaft.Close()
	forHTTP.Close()
	wait.Eventually(t, "closed connections are forgotten", func() bool { return len(dialed.List())+len(port.Accepted.List()) == 0 })
}
