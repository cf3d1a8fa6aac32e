package natstest

import (
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// lateClient starts each handshake as if the process had just been paused for longer than the
// default timeout.
type lateClient struct{ nats.InProcessConnProvider }

func (c lateClient) InProcessConn() (net.Conn, error) {
	conn, err := c.InProcessConnProvider.InProcessConn()
	return lateConn{conn}, err
}

type lateConn struct{ net.Conn }

func (c lateConn) SetDeadline(t time.Time) error {
	if !t.IsZero() {
		t = t.Add(-2 * nats.DefaultTimeout)
	}
	return c.Conn.SetDeadline(t)
}

// TestPausedInProcessHandshake: a pause during the handshake must not use up the test's timeout.
func TestPausedInProcessHandshake(t *testing.T) {
	ctx := wait.Bounded(t)
	broker, _ := StartBroker(t)
	Flush(t, ctx, Dial(t, "", nats.InProcessServer(lateClient{broker})))
}
