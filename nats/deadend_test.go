package nats

import (
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
)

// TestClientLeavesDeadEnd: a client connects to a partitioned node's server, which never disconnects it. Its write succeeds
// at the other server that it knows.
func TestClientLeavesDeadEnd(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	partitioned, _ := natstest.Serve(t, &server.Options{Cluster: server.ClusterOpts{Name: embeddedCluster, Host: "127.0.0.1", Port: server.RANDOM_PORT}})
	conn := natstest.Dial(t, partitioned.ClientURL()+","+k.Broker.ClientURL(), append(ClientConn(), nats.DontRandomize())...)
	if _, err := clientOn(t, conn).Put(k.Ctx, "k", []byte("v")); err != nil {
		t.Errorf("Put: %v", err)
	}
}

// TestDeadEndBacksOff: a client gets past a minority of the servers quickly, but does not keep circling while no node
// has a leader. A reply resets the pause.
func TestDeadEndBacksOff(t *testing.T) {
	t.Parallel()
	for servers, want := range map[int][]time.Duration{
		1: nil,
		3: {deadEndTime, deadEndPause, 2 * deadEndPause},
		5: {deadEndTime, deadEndTime, deadEndPause},
	} {
		var d deadEnd
		now, connection := time.Now(), uint64(1)
		for range 2 {
			var stays []time.Duration
			for began := now; len(stays) < 3 && now.Sub(began) < time.Hour; {
				if !d.due(now, connection, servers) {
					now = now.Add(100 * time.Millisecond)
					continue
				}
				stays = append(stays, now.Sub(began))
				began = now
				connection++
			}
			if !slices.Equal(stays, want) {
				t.Errorf("with %d servers, the client stayed for %v; want %v", servers, stays, want)
			}
			d.served()
		}
	}
}
