package raftwatch

import (
	"context"
	"errors"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/natslink"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestPublishWaitsForASlowLogin: both connections are established although each login takes longer
// than nats.go allows.
func TestPublishWaitsForASlowLogin(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	link := faultnet.NewLink(t, broker.Addr().String())
	link.Delay(natsgo.DefaultTimeout*5/4, 0)
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	connected := make(chan struct{}, 2)
	n.url, n.options.Conn = link.URL(), []natsgo.Option{natsgo.ConnectHandler(func(*natsgo.Conn) { connected <- struct{}{} })}
	c.start()
	for range cap(connected) {
		natstest.Receive(t, c.ctx, "a login completes", connected)
	}
	link.Heal()
	c.apply("a=1")
	c.mirror().equals(n)
}

// TestSlowLoginDoesNotDelayTheEndOfPublish: once its context has ended, Publish gives a login no
// extra time.
func TestSlowLoginDoesNotDelayTheEndOfPublish(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	wait.Faster(t, "the end of Publish", natslink.MaxLoginTimeout*3/4, func() time.Duration {
		link := faultnet.NewLink(t, broker.Addr().String())
		c := newCluster(t, 1, broker.ClientURL())
		n := c.nodes[0]
		n.url = link.URL()
		c.start()
		c.apply("a=1")
		c.mirror().equals(n)
		link.Refuse()
		link.Stall(faultnet.ToServer)
		link.Allow()
		wait.Eventually(t, "both connections are logging in", func() bool { return link.Held(faultnet.ToServer) >= 2 })
		began := time.Now()
		n.cancel()
		if err := natstest.Receive(t, c.ctx, "Publish ends", n.published); !errors.Is(err, context.Canceled) {
			t.Errorf("Publish returned %v; want %v", err, context.Canceled)
		}
		n.published <- nil // for the node's stop, which waits for a result
		return time.Since(began)
	})
}
