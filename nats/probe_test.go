package nats

import (
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
)

// TestWriterLeavesVanishedMachine: if the machine of its broker vanishes, a client that only writes goes on at
// another broker within 3 s, and does not repeat the write.
func TestWriterLeavesVanishedMachine(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	proxies := make(map[string]*natstest.Proxy)
	var urls string
	for range 2 {
		p := natstest.StartProxy(t, k.Broker.Addr().String())
		proxies[p.URL()], urls = p, urls+","+p.URL()
	}
	conn := natstest.Dial(t, urls[1:], append(ClientConn(), nats.IgnoreDiscoveredServers())...)
	c := clientOn(t, conn)
	put := func() {
		t.Helper()
		if _, err := c.Put(k.Ctx, "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
	}
	put()
	vanished := proxies[conn.ConnectedUrl()]
	vanished.Stall(natstest.ToBroker)
	vanished.Stall(natstest.ToClient)
	began := time.Now()
	put()
	if took := time.Since(began); took > 3*time.Second {
		t.Errorf("the put took %v", took)
	}
	if n := len(k.Backend.Writes()); n != 2 {
		t.Errorf("%d writes were made, want 2", n)
	}
	vanished.Cut()
}
