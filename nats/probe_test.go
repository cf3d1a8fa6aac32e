package nats

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestWriterLeavesVanishedMachine checks that a client that only writes moves to another server if the host of its
// server vanishes, and that the write is applied once. The pings of nats.go are off, so only a probe can notice.
func TestWriterLeavesVanishedMachine(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	proxies := make(map[string]*faultnet.Link)
	var urls string
	for range 2 {
		p := faultnet.NewLink(t, k.Broker.Addr().String())
		proxies[p.URL()], urls = p, urls+","+p.URL()
	}
	conn := natstest.Dial(t, urls[1:], append(ClientConn(), nats.IgnoreDiscoveredServers(), nats.PingInterval(time.Hour))...)
	c := clientOn(t, conn)
	put := func() {
		t.Helper()
		if _, err := c.Put(k.Ctx, "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
	}
	put()
	vanished := proxies[conn.ConnectedUrl()]
	vanished.Stall(faultnet.ToServer)
	vanished.Stall(faultnet.ToClient)
	put()
	if noticed := firstAttempt + probeTime; noticed > 3*time.Second {
		t.Errorf("a client waits %v for a vanished host, want 3s at most", noticed)
	}
	if n := len(k.Backend.Writes()); n != 2 {
		t.Errorf("%d writes were made, want 2", n)
	}
	vanished.Cut()
}

// frozenClient returns a client with two addresses for the same server, and a function that freezes the one in use.
func frozenClient(t *testing.T, target string) (c *Client, freeze func()) {
	t.Helper()
	first, second := faultnet.NewLink(t, target), faultnet.NewLink(t, target)
	options := append(ClientConn(), nats.DontRandomize(), nats.IgnoreDiscoveredServers(), nats.PingInterval(time.Hour))
	return clientOn(t, natstest.Dial(t, first.URL()+","+second.URL(), options...)), func() {
		first.Stall(faultnet.ToServer)
		first.Stall(faultnet.ToClient)
	}
}

// TestShortDeadlinesLeaveFrozenServer checks that a client moves even if each request ends before a probe does.
func TestShortDeadlinesLeaveFrozenServer(t *testing.T) {
	t.Parallel()
	for _, timeout := range []time.Duration{firstAttempt / 2, probeTime / 2} {
		t.Run(timeout.String(), func(t *testing.T) {
			t.Parallel()
			k := kvtest.Start(t, kvtest.NewBackend())
			c, freeze := frozenClient(t, k.Broker.Addr().String())
			freeze()
			wait.Eventually(t, "a put succeeds", func() bool {
				ctx, cancel := context.WithTimeout(k.Ctx, timeout)
				defer cancel()
				return errorOf(c.Put(ctx, "k", nil)) == nil
			})
		})
	}
}

// TestFirstRequestLeavesFrozenServer checks that the permission check before the first request detects a frozen server.
func TestFirstRequestLeavesFrozenServer(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	c, freeze := frozenClient(t, k.Broker.Addr().String())
	freeze()
	if _, err := c.Put(k.Ctx, "k", nil); err != nil {
		t.Error(err)
	}
}

// TestHoldLeavesFrozenServer checks that Hold continues to renew its key through another server.
func TestHoldLeavesFrozenServer(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	c, freeze := frozenClient(t, broker.Addr().String())
	node, renewals := natstest.Dial(t, broker.ClientURL()), make(chan uint64, 1<<10)
	if _, err := node.Subscribe("kv.>", func(m *nats.Msg) {
		m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}}})
		if m.Subject == "kv.renew.a" {
			renewals <- c.connection()
		}
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, node)
	go c.Hold(ctx, "a", nil, 2*time.Second) // Close waits for it
	frozen := natstest.Receive(t, ctx, "the first renewal", renewals)
	freeze()
	for natstest.Receive(t, ctx, "a renewal on another connection", renewals) == frozen {
	}
}
