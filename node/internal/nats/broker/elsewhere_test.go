package broker

import (
	"context"
	"sync"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestElsewhere: only what has left the publisher's server shows how long the routes take.
func TestElsewhere(t *testing.T) {
	t.Parallel()
	own, _ := natstest.StartBroker(t)
	other, stopOther := natstest.StartBroker(t)
	third, stopThird := natstest.StartBroker(t)
	conn := natstest.Connect(t, own.ClientURL())
	b := &Broker{Publisher: conn, Service: conn}
	if b.options.External.URL = own.ClientURL() + "," + third.ClientURL(); b.Elsewhere() != nil {
		t.Error("the node listens elsewhere, although there is only one other server")
	}
	if !b.listenAt(wait.Bounded(t), own.ClientURL(), &listener{skip: own.ID()}) {
		t.Error("the node has listened at the publisher's server")
	}

	b.options.External.URL += ", " + other.ClientURL()
	ctx, cancel := context.WithCancel(t.Context())
	var listening sync.WaitGroup
	defer listening.Wait()
	defer cancel()
	received := make(chan *natsgo.Msg, 3)
	listening.Go(func() { b.Elsewhere()(ctx, "mark", func(m *natsgo.Msg) { received <- m }) })
	wait.Eventually(t, "the node subscribes at the other servers", func() bool {
		return other.GlobalAccount().SubscriptionInterest("mark") && third.GlobalAccount().SubscriptionInterest("mark")
	})
	stopThird()
	if err := natstest.Connect(t, other.ClientURL()).Publish("mark", nil); err != nil {
		t.Fatal(err)
	}
	if wait.Receive(t, "the message", received) == nil {
		t.Error("the node has reported the loss of all servers, although one is left")
	}
	stopOther()
	if m := wait.Receive(t, "the loss of the last server", received); m != nil {
		t.Errorf("received %v, want nil", m)
	}
}

// TestElsewhereKeepsTLS: a URL without a scheme must not expose the login of a list that needs TLS.
func TestElsewhereKeepsTLS(t *testing.T) {
	t.Parallel()
	plain, _ := natstest.StartBroker(t)
	b := &Broker{Service: &natsgo.Conn{Opts: natsgo.Options{Secure: true}}}
	if b.listenAt(wait.Bounded(t), plain.Addr().String(), &listener{skip: plain.ID()}) {
		t.Error("the node has logged in without TLS")
	}
}
