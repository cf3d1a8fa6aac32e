package httpapi

import (
	"context"
	"log/slog"
	"net"
	"net/http/httptest"
	"testing"

	"golang.org/x/sys/unix"
)

// TestLimitSendBuffer: the system buffers the given number of bytes, and at most one more packet,
// for a client that does not read. The send buffer keeps its size, which limits the bytes per round
// trip.
func TestLimitSendBuffer(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	conn, err := limitedListener{l, &limit{most: 4, log: slog.New(slog.DiscardHandler)}}.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, err := connOf(conn).Conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		t.Fatal(err)
	}
	const size = 4 << 10
	r := httptest.NewRequestWithContext(context.WithValue(t.Context(), connKey{}, connOf(conn)), "GET", "/", nil)
	err = raw.Control(func(socket uintptr) {
		fd := int(socket)
		before, _ := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF)
		LimitSendBuffer(r, size)
		if after, err := unix.GetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_SNDBUF); err != nil || after < before {
			t.Errorf("the send buffer shrank from %d to %d bytes (%v)", before, after, err)
		}
		for data, err := make([]byte, 1<<20), error(nil); err == nil; { // until it would block
			_, err = unix.Write(fd, data)
		}
		if unsent, err := unix.IoctlGetInt(fd, unix.SIOCOUTQNSD); err != nil || unsent > size+64<<10 {
			t.Errorf("%d bytes wait to be sent (%v); want about %d", unsent, err, size)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}
