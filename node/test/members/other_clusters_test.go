package members_test

import (
	"errors"
	"log/slog"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// withSharedCerts gives nodes the certificates of one CA, as the command watchcast certs does.
func withSharedCerts(t *testing.T) func(*node.Config) {
	ca, err := certs.OpenAuthority(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	return func(c *node.Config) {
		c.Certs, c.ClusterSecret = filepath.Join(t.TempDir(), "certs"), ""
		if err := ca.WriteNode(c.Certs, c.ID); err != nil {
			t.Fatal(err)
		}
	}
}

// TestClustersWithOneSecretStayApart: both clusters have the same credentials and node IDs, and
// staging's n3 takes the route address of production's. Production keeps dialing it, also after it
// restarts, but no message crosses, and production's clients are not sent there.
func TestClustersWithOneSecretStayApart(t *testing.T) {
	t.Parallel()
	for name, credentials := range map[string]func(*testing.T) func(*node.Config){
		"secret":       func(*testing.T) func(*node.Config) { return func(*node.Config) {} },
		"certificates": withSharedCerts,
		"route certificates": func(t *testing.T) func(*node.Config) {
			ca := clustertest.NewAuthority(t)
			return func(c *node.Config) {
				c.NATSConfig = clustertest.NATSConfigFile(t, "cluster { "+clustertest.TLSBlock(ca.Issue(), true)+" }")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			shared := credentials(t)
			production := clustertest.StartCluster(t, 3, shared)
			reused := clustertest.ConfigOf(production[2]).Routes
			clustertest.Stop(t, production[2])
			production = production[:2]
			client := clustertest.Connect(t, production[0].NATSURL())
			var log *clustertest.Log
			reuse := func(c *node.Config) {
				if c.ID == "n3" {
					log = &clustertest.Log{}
					c.Routes, c.Logger = reused, slog.New(slog.NewTextHandler(log, nil))
				}
			}
			staging := clustertest.StartCluster(t, 3, shared) // at that address, it would not bootstrap
			for _, key := range []string{"first", "redialed"} {
				clustertest.Stop(t, staging[2])
				staging[2] = clustertest.Restart(t, staging[2], reuse)
				clustertest.WaitReady(t, staging[2])
				wait.Eventually(t, "staging refuses a route", func() bool { return len(log.Lines("refused a route")) > 0 })
				wantApart(t, key, production, staging)
				wait.Eventually(t, "production's clients know only its own nodes", func() bool {
					greeted := func() bool { return clustertest.Inside(production[0]).Broker.Server().NumRemotes() > 1 }
					if name != "secret" && greeted() {
						t.Fatal("staging's NATS server has greeted production's after the TLS handshake")
					}
					dialing := func() bool { return name != "secret" || greeted() }
					return dialing() && client.FlushTimeout(wait.Timeout) == nil &&
						!slices.Contains(client.DiscoveredServers(), staging[2].NATSURL()) && dialing()
				})
			}
		})
	}
}

// wantApart writes a key to each cluster through each of its NATS servers, and checks that the
// other cluster has received neither the requests nor the beacons.
func wantApart(t *testing.T, key string, clusters ...[]*node.Node) {
	t.Helper()
	for _, nodes := range clusters {
		for _, n := range nodes {
			if _, err := clustertest.NewClient(t, n.NATSURL()).Put(wait.Bounded(t), key+"."+n.ClusterID(), nil); err != nil {
				t.Fatalf("put through %s: %v", n.ID(), err)
			}
		}
	}
	for i, nodes := range clusters {
		other := clusters[1-i][0].ClusterID()
		if _, err := clustertest.AwaitLeader(t, nodes).Get(wait.Bounded(t), key+"."+other); !errors.Is(err, fsm.ErrNotFound) {
			t.Errorf("reading the other cluster's key = %v; want %v", err, fsm.ErrNotFound)
		}
		for _, n := range nodes {
			if problem := n.Status().Problem; strings.Contains(problem, "another cluster") || n.Err() != nil {
				t.Errorf("%s reports %q, %v", n.ID(), problem, n.Err())
			}
			if routes := clustertest.Inside(n).Broker.Routes(); len(routes) > len(nodes)-1 {
				t.Errorf("%s has the routes %v; want only those to running members", n.ID(), routes)
			}
		}
	}
}

// TestRaftPortRejectsRequestsOfOtherClusters: a node sends to another cluster's leader what it would
// forward to its own, as it does if that has taken over its leader's address.
func TestRaftPortRejectsRequestsOfOtherClusters(t *testing.T) {
	t.Parallel()
	secret := func(c *node.Config) { c.ClusterSecret, c.Routes = clustertest.Secret, freeport.Address(t) }
	sender, other := grow(t, grownConfigs(t, 1, secret))[0], grow(t, grownConfigs(t, 1, secret))[0]
	for _, c := range []struct{ method, path string }{
		{http.MethodPut, "/v1/kv/k"}, {http.MethodGet, "/v1/kv/k"}, {http.MethodDelete, "/v1/members/n1"},
	} {
		request, err := http.NewRequestWithContext(wait.Bounded(t), c.method, c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := clustertest.Inside(sender).Consensus.Peers.Relay(request, clustertest.ConfigOf(other).Raft, false)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != http.StatusMisdirectedRequest {
			t.Errorf("%s %s: %s; want 421", c.method, c.path, response.Status)
		}
	}
	if _, err := other.Get(wait.Bounded(t), "k"); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("reading the key = %v; want %v", err, fsm.ErrNotFound)
	}
}

// TestOnlyARunningMemberMakesADuplicate: a process with n2's ID and a new directory dials n1 from
// another address. It is stopped while n2 runs. Once n2 has exited, it only has to retry, although
// n1 has not seen n2's connections close.
func TestOnlyARunningMemberMakesADuplicate(t *testing.T) {
	t.Parallel()
	var link *faultnet.Link
	configs := grownConfigs(t, 2, func(c *node.Config) {
		c.ElectionTimeout = 2 * time.Second
		if c.ID == "n2" {
			link = faultnet.NewLink(t, c.Raft)
			c.RaftAdvertise, c.Nonvoter = link.Addr(), true
		}
	})
	nodes := growWithKey(t, configs)
	dial := func() (stopped error) {
		second := clustertest.Stranger(t, "n2")
		defer second.Close()
		second.Auth = transport.NewPeerAuth(transport.PeerAuthOptions{
			Self:   datadir.NewIdentityFile(datadir.Identity{Node: "n2", Directory: "new", Cluster: nodes[0].ClusterID()}),
			Logger: wait.Logger(t), Fail: func(err error) { stopped = err }, Closed: func(string, bool) {},
		})
		if conn, err := second.Dial(raft.ServerAddress(configs[0].Raft), wait.Timeout); err == nil {
			conn.Close()
		}
		return stopped
	}
	wait.Eventually(t, "the duplicate is stopped", func() bool { return errors.Is(dial(), node.ErrSameID) })
	link.Hold(true, true)
	powerOff(t, nodes[1])
	if err := dial(); err != nil {
		t.Errorf("the replacement was stopped: %v", err)
	}
}
