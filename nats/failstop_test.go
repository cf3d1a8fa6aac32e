package nats

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// TestSubscriptionAfterDroppedWrite checks that a subscription is not lost if the client library
// drops it because the socket has no room. The connection has to be made again, which renews the
// subscription.
func TestSubscriptionAfterDroppedWrite(t *testing.T) {
	t.Parallel()
	t.Run("client", func(t *testing.T) { subscriptionAfterDroppedWrite(t, ClientConn()) })
	t.Run("service", func(t *testing.T) { subscriptionAfterDroppedWrite(t, service.ConnOptions()) })
}

func subscriptionAfterDroppedWrite(t *testing.T, options []nats.Option) {
	t.Helper()
	broker, stop := natstest.StartBroker(t)
	defer stop()
	o := nats.GetDefaultOptions()
	for _, option := range append(options, nats.FlusherTimeout(20*time.Millisecond), nats.ReconnectWait(time.Millisecond)) {
		if err := option(&o); err != nil {
			t.Fatal(err)
		}
	}
	whole, ok := o.CustomDialer.(protocol.FailStopDialer)
	if !ok {
		t.Fatalf("the dialer is a %T", o.CustomDialer)
	}
	d := new(natstest.StuckDialer)
	whole.Dialer = d
	o.CustomDialer, o.Url = whole, broker.ClientURL()
	ctx := natstest.Context(t)
	var conn *nats.Conn
	wait.Eventually(t, "the client is connected", func() bool { // the handshake may time out on a busy machine
		var err error
		conn, err = o.Connect()
		return err == nil
	})
	defer conn.Close()
	c := d.Conn()
	c.StickNext()
	heard := make(chan *nats.Msg, 1<<10)
	if _, err := conn.ChanSubscribe("news", heard); err != nil {
		t.Fatal(err)
	}
	natstest.Receive(t, ctx, "the write with the subscription is blocked", c.Stuck)
	other := natstest.Dial(t, broker.ClientURL())
	wait.Eventually(t, "the subscription receives messages", func() bool {
		if err := other.Publish("news", nil); err != nil {
			t.Fatal(err)
		}
		return len(heard) > 0
	})
}
