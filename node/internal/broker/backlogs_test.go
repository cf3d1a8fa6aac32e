package broker

import (
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// large is more than the kernel buffers for a socket.
const large = 8 << 20

func publishSize(t *testing.T, b *Broker, size int) {
	t.Helper()
	if err := errors.Join(b.Publisher.Publish("watch.k", make([]byte, size)), b.Publisher.FlushTimeout(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
}

// TestLargestBacklogIsFreed: a burst within the budget disconnects nobody. Beyond it, only the
// largest backlog goes, and the server does not keep it for a last flush.
func TestLargestBacklogIsFreed(t *testing.T) {
	t.Parallel()
	b := slowServer(t, large)
	for range 2 {
		natstest.NeverRead(t, b.Server.ClientURL())
		publishSize(t, b, large)
	}
	publishSize(t, b, large)
	clients := waitingFor(t, b, large)
	socket := socketOf(b, clients[0])
	l := backlogLimiter{broker: b}
	if sum := l.check(6 * large); sum < 5*large || b.SlowClients() != 0 {
		t.Fatalf("within the budget, %d clients were disconnected and %d bytes are left", b.SlowClients(), sum)
	}
	l.check(4 * large)
	if left := waitingFor(t, b, large); !slices.Equal(left, clients[1:]) || b.SlowClients() != 1 {
		t.Errorf("of clients %v, %v are left and %d were counted; want only the first disconnected", clients, left, b.SlowClients())
	}
	if err := socket.SetReadDeadline(time.Time{}); !errors.Is(err, net.ErrClosed) {
		t.Errorf("the socket of the disconnected client returns %v; want it closed", err)
	}
}

// TestBacklogOfOneMessageIsSpared: a beacon does not end that protection, but a second value does,
// even far below the largest payload. An in-process connection is always spared.
func TestBacklogOfOneMessageIsSpared(t *testing.T) {
	t.Parallel()
	b := slowServer(t, 4*large)
	own, err := b.InProcessConn()
	if err != nil {
		t.Fatal(err)
	}
	defer own.Close()
	own.Read(make([]byte, 4<<10)) // INFO
	io.WriteString(own, "CONNECT {\"verbose\":false}\r\nSUB watch.> 1\r\n")
	wait.Eventually(t, "the in-process connection has subscribed", func() bool { return b.Interest()("watch.k") })
	natstest.NeverRead(t, b.Server.ClientURL())
	l := backlogLimiter{broker: b}
	for _, step := range []struct{ size, left int }{{large, 2}, {300, 2}, {64 << 10, 1}} {
		publishSize(t, b, step.size)
		l.check(1)
		if left := waitingFor(t, b, large/2); len(left) != step.left {
			t.Fatalf("after a message of %d bytes, %d subscribers are left; want %d", step.size, len(left), step.left)
		}
	}
	if !slices.ContainsFunc(connections(t, b, server.ConnOpen), func(c *server.ConnInfo) bool { return c.IP == "" }) {
		t.Error("the in-process connection was disconnected")
	}
}
