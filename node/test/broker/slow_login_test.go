package broker_test

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/natslink"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// behindLink returns the configuration of a node that reaches the server of conn through a link.
func behindLink(t *testing.T, conn *natsgo.Conn) (node.Config, *faultnet.Link) {
	config, link := clustertest.OnBroker(t, conn), faultnet.NewLink(t, conn.ConnectedAddr())
	config.NATSURL = link.URL()
	return config, link
}

// TestSlowLogin: a node starts and reconnects although each login takes longer than nats.go allows.
func TestSlowLogin(t *testing.T) {
	t.Parallel()
	conn := clustertest.ExternalBroker(t)
	config, link := behindLink(t, conn)
	link.Delay(natsgo.DefaultTimeout*5/4, 0)
	n := clustertest.Start(t, config)
	link.Cut()
	broker := clustertest.Inside(n).Broker
	for _, own := range []*natsgo.Conn{broker.Service, broker.Publisher} {
		wait.Eventually(t, own.Opts.Name+" has reconnected", func() bool { return own.Stats().Reconnects > 0 && own.IsConnected() })
	}
	link.Heal()
	clustertest.WaitReady(t, n)
	wantServed(t, n, conn)
}

// TestStalledLoginDelaysNoHealthCheck: nats.go holds the connection's lock during a login. Health
// checks, metrics and the requests of other nodes do not wait for it, and report that NATS is not
// connected.
func TestStalledLoginDelaysNoHealthCheck(t *testing.T) {
	t.Parallel()
	wait.Faster(t, "responding", natslink.MaxLoginTimeout/2, func() time.Duration {
		config, link := behindLink(t, clustertest.ExternalBroker(t))
		config.HTTP, config.Raft = "127.0.0.1:0", freeport.Address(t)
		n := clustertest.StartReady(t, config)
		link.Refuse()
		link.Stall(faultnet.ToServer)
		link.Allow()
		wait.Eventually(t, "both connections are logging in", func() bool { return link.Held(faultnet.ToServer) >= 2 })
		began := time.Now()
		for url, want := range map[string]string{
			n.HTTPURL() + "/readyz":                           "no connection to the NATS server",
			n.HTTPURL() + "/metrics":                          `watchcast_ready{node="` + n.ID() + `"} 0`,
			n.HTTPURL() + "/v1/status":                        n.ID(),
			"http://" + config.Raft + membership.IdentityPath: `"max_payload": 1048576`,
		} {
			if _, body := clustertest.Fetch(t, "GET", url); !strings.Contains(body, want) {
				t.Errorf("%s returned %q; want %q", url, body, want)
			}
		}
		took := time.Since(began)
		link.Heal()
		wait.Eventually(t, "the node is ready again", func() bool { return clustertest.Inside(n).Unready() == "" })
		return took
	})
}

// slowCheck admits every client, but only after the server's first ping.
type slowCheck struct{}

func (slowCheck) Check(server.ClientAuthentication) bool {
	time.Sleep(3 * time.Second)
	return true
}

// TestPingDuringLogin: a node and a client log in although the server pings them while it checks
// their credentials.
func TestPingDuringLogin(t *testing.T) {
	t.Parallel()
	s, _ := natstest.Serve(t, &server.Options{CustomClientAuthentication: slowCheck{}})
	config := clustertest.Single(t)
	config.NATS, config.NATSURL = "", s.ClientURL()
	n := clustertest.StartReady(t, config)
	conn, err := natsgo.Connect(s.ClientURL(), nats.ClientConn()...)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	wantServed(t, n, conn)
}

// TestSlowLoginDelaysNoShutdown: neither a canceled start nor Close waits for a login to use its
// extra time.
func TestSlowLoginDelaysNoShutdown(t *testing.T) {
	t.Parallel()
	const limit = natslink.MaxLoginTimeout * 3 / 4
	t.Run("start", func(t *testing.T) {
		t.Parallel()
		wait.Faster(t, "stopping", limit, func() time.Duration {
			config, link := behindLink(t, clustertest.ExternalBroker(t))
			link.Stall(faultnet.ToServer)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			failed := make(chan error, 1)
			go func() {
				_, err := node.Start(ctx, config)
				failed <- err
			}()
			wait.Eventually(t, "the node is logging in", func() bool { return link.Held(faultnet.ToServer) > 0 })
			began := time.Now()
			if cancel(); wait.Receive(t, "the canceled Start returns", failed) == nil {
				t.Error("the node started without a login")
			}
			return time.Since(began)
		})
	})
	t.Run("reconnect", func(t *testing.T) {
		t.Parallel()
		wait.Faster(t, "stopping", limit, func() time.Duration {
			config, link := behindLink(t, clustertest.ExternalBroker(t))
			n := clustertest.StartReady(t, config)
			link.Refuse()
			link.Stall(faultnet.ToServer)
			link.Allow()
			wait.Eventually(t, "both connections are logging in", func() bool { return link.Held(faultnet.ToServer) >= 2 })
			began := time.Now()
			clustertest.Stop(t, n)
			return time.Since(began)
		})
	})
}
