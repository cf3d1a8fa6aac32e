package broker_test

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestNodeReconnectsToFullServer: the node loses a connection to its own NATS server, which is at
// its connection limit while refused clients keep retrying. The node reconnects and serves.
func TestNodeReconnectsToFullServer(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	c.InMemory, c.DataDir, c.MaxClients = true, "", 20
	n := clustertest.StartReady(t, c)
	var clients []*natsgo.Conn
	for range 3 * c.MaxClients / 2 {
		clients = append(clients, clustertest.Connect(t, n.NATSURL(), natsgo.RetryOnFailedConnect(true), natsgo.MaxReconnects(-1),
			natsgo.ReconnectWait(10*time.Millisecond), natsgo.ReconnectJitter(0, 0)))
	}
	full := func() bool { return clustertest.Inside(n).Broker.Server().NumClients() == c.MaxClients+2 } // + 2 for the node's own connections
	wait.Eventually(t, "the NATS server reaches its connection limit", full)
	for name, own := range map[string]*natsgo.Conn{"service": clustertest.Inside(n).Broker.Service, "publisher": clustertest.Inside(n).Broker.Publisher} {
		id, err := own.GetClientID()
		if err != nil {
			t.Fatal(err)
		}
		if err := clustertest.Inside(n).Broker.Server().DisconnectClientByID(id); err != nil {
			t.Fatal(err)
		}
		wait.Eventually(t, "the "+name+" is connected again", func() bool {
			now, err := own.GetClientID()
			return err == nil && now != id && own.IsConnected()
		})
	}
	wait.Eventually(t, "the NATS server reaches its connection limit again", full)
	wait.Eventually(t, "a client is served", func() bool {
		for _, conn := range clients {
			if reply, err := conn.Request("kv.put.k", []byte("v"), time.Second); err == nil && reply.Header.Get("Watch-Rev") != "" {
				return true
			}
		}
		return false
	})
	if s := n.Status().Clients; s.Limit != c.MaxClients || s.Connected > c.MaxClients {
		t.Errorf("client status = %+v, want the limit and no more connections than that", s)
	}
}

// TestStartWithTooManyClients: a node starts even if more clients than its NATS server accepts
// connect simultaneously, as after a restart.
func TestStartWithTooManyClients(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	c.InMemory, c.DataDir, c.MaxClients, c.NATS = true, "", 1, freeport.Address(t)
	for range 4 {
		go func() {
			for t.Context().Err() == nil {
				conn, err := net.Dial("tcp", c.NATS)
				if err != nil {
					continue
				}
				stop := context.AfterFunc(t.Context(), func() { conn.Close() })
				io.Copy(io.Discard, conn)
				stop()
				conn.Close()
			}
		}()
	}
	for range longtest.Pick(5, 10) {
		clustertest.Stop(t, clustertest.Start(t, c))
	}
}
