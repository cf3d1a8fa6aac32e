package access_test

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func listens(address string) bool {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		conn.Close()
	}
	return err == nil
}

// TestRemovedNodeServesNoNATSClient: a removed node closes its routes and its ports for NATS
// clients, but not HTTP. If it is added back, it reopens them with the users that it has by then.
func TestRemovedNodeServesNoNATSClient(t *testing.T) {
	t.Parallel()
	websockets := make(map[string]string)
	file := func(id, user string) string {
		return usersText(user) + fmt.Sprintf("websocket { listen: %q }", websockets[id])
	}
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) {
		websockets[c.ID], c.NATS, c.NoAdvertise = freeport.Address(t), freeport.Address(t), true
		c.NATSConfig = clustertest.NATSConfigFile(t, file(c.ID, soundUser))
	})
	gone, others := clustertest.Split(t, nodes)
	config, inside := clustertest.ConfigOf(gone), clustertest.Inside(gone)
	clustertest.Put(t, gone, "k", "v")
	closed := make(chan struct{})
	clustertest.Connect(t, gone.NATSURL(), natsgo.UserInfo("admin", "p"), natsgo.NoReconnect(), natsgo.ClosedHandler(func(*natsgo.Conn) { close(closed) }))
	// Only a leader is sure to have its removal in its own log, so that it can return without a restart.
	if err := inside.Consensus.Raft.RemoveServer(raft.ServerID(gone.ID()), 0, 0).Error(); err != nil {
		t.Fatal(err)
	}
	wait.Receive(t, "the client is disconnected", closed)
	wait.Eventually(t, "the ports and routes are closed", func() bool {
		routed := slices.ContainsFunc(others, func(n *node.Node) bool { return clustertest.Inside(n).Broker.Routes()[gone.ID()] != 0 })
		return !routed && !slices.ContainsFunc([]string{config.NATS, config.Routes, websockets[gone.ID()]}, listens)
	})
	for _, path := range []string{"/v1/status", "/v1/backup?stale"} {
		if got := clustertest.Do(t, "GET", gone.HTTPURL()+path, "", "Authorization", basic("admin", "p")); got.Code != http.StatusOK {
			t.Errorf("%s: %d %s, want 200", path, got.Code, got.Body)
		}
	}

	before := inside.Broker.Users().Definitions.Version
	replace(t, config.NATSConfig, file(gone.ID(), `{user: later, password: p}`))
	wait.Eventually(t, "the removed node reloads its users", func() bool { return inside.Broker.Users().Definitions.Version != before })
	leader := clustertest.AwaitLeader(t, others)
	if err := leader.AddNonvoter(wait.Bounded(t), gone.ID(), config.Raft); err != nil {
		t.Fatal(err)
	}
	later := natsgo.UserInfo("later", "p")
	wait.Eventually(t, "the node is ready again", func() bool { return admits(gone, later) && inside.Unready() == "" })
	if admits(gone, natsgo.UserInfo("admin", "p")) {
		t.Error("the node is back with its earlier users")
	}
	for _, url := range []string{gone.NATSURL(), "ws://" + websockets[gone.ID()]} {
		if _, err := clustertest.ClientOn(t, clustertest.Connect(t, url, later)).Put(wait.Bounded(t), "k", []byte("back")); err != nil {
			t.Errorf("put at %s: %v", url, err)
		}
	}
}

// TestReplacedCAClosesConnectionsBetweenNodes: two nodes follow the manual's steps, and reconnect to
// each other. The third keeps its old certificate, and loses its routes and Raft's connections,
// even if all nodes have the same private key.
func TestReplacedCAClosesConnectionsBetweenNodes(t *testing.T) {
	t.Parallel()
	for _, custom := range []bool{false, true} {
		t.Run(fmt.Sprint("custom certificates ", custom), func(t *testing.T) {
			t.Parallel()
			old, next := clustertest.NewAuthority(t), clustertest.NewAuthority(t)
			key := clustertest.NewKey(t)
			old.NodeKey, next.NodeKey = key, key
			asNode := func(c *x509.Certificate) { c.DNSNames = []string{certs.NodeName} }
			files := make(map[string]node.RaftTLS)
			leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, func(c *node.Config) {
				var f node.RaftTLS
				dir := t.TempDir()
				f.Cert, f.Key, f.CA = certs.Files(dir)
				old.Into(f, asNode)
				if files[c.ID] = f; custom {
					c.RaftTLS = f
				} else {
					c.Certs = dir
				}
			}))
			outdated, renewed := others[0], []*node.Node{leader, others[1]}
			for _, n := range renewed {
				replace(t, files[n.ID()].CA, string(old.PEM)+string(next.PEM))
			}
			for _, n := range renewed {
				f := next.Issue(asNode)
				if err := errors.Join(os.Rename(f.Cert, files[n.ID()].Cert), os.Rename(f.Key, files[n.ID()].Key)); err != nil {
					t.Fatal(err)
				}
			}
			for _, n := range renewed {
				replace(t, files[n.ID()].CA, string(next.PEM))
			}
			wait.Eventually(t, "the outdated node gets no more changes", func() bool {
				return len(clustertest.Inside(outdated).Consensus.Sockets()) == 0 && (custom || len(clustertest.Inside(outdated).Broker.Routes()) == 0)
			})
			wait.Eventually(t, "the others have a route", func() bool { return clustertest.Inside(leader).Broker.Routes()[others[1].ID()] != 0 })
			clustertest.AwaitLeader(t, renewed)
			if revision := clustertest.PutAtLeader(t, renewed, "k", "v"); outdated.Revision() >= revision {
				t.Error("the outdated node has received a later write")
			}
		})
	}
}

// TestStartingNodeHoldsBackOutdatedUsers: a node misses a revocation, a new password and a reduced
// right. From its first moment it holds back exactly those users, until it gets the new file.
func TestStartingNodeHoldsBackOutdatedUsers(t *testing.T) {
	t.Parallel()
	nkey, sign := newNKey(t)
	before := usersText(soundUser, `{user: goes, password: p}`, `{user: changes, password: p}`, `{user: shrinks, password: p}`, `{nkey: `+nkey+`}`)
	after := usersText(soundUser, `{user: changes, password: q}`, `{user: shrinks, password: p, keys: {read: ">"}}`)
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) {
		c.NATSConfig, c.NoAdvertise = clustertest.NATSConfigFile(t, before), true
	}))
	clustertest.Stop(t, others[0])
	for _, n := range []*node.Node{leader, others[1]} {
		replace(t, clustertest.ConfigOf(n).NATSConfig, after)
		wait.Eventually(t, n.ID()+" reloads its users", func() bool { return admits(n, natsgo.UserInfo("changes", "q")) })
	}
	n := clustertest.Restart(t, others[0])
	admitted := func(user, password string) (overNATS, overHTTP bool) {
		status := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/status", "", "Authorization", basic(user, password)).Code
		return admits(n, natsgo.UserInfo(user, password)), status != http.StatusUnauthorized && status != http.StatusServiceUnavailable
	}
	for user, want := range map[string]bool{"admin": true, "goes": false, "changes": false, "shrinks": false} {
		if overNATS, overHTTP := admitted(user, "p"); overNATS != want || overHTTP != want {
			t.Errorf("%s: admitted over NATS: %v, over HTTP: %v; want %v", user, overNATS, overHTTP, want)
		}
	}
	if admits(n, natsgo.Nkey(nkey, sign)) {
		t.Error("the revoked NKey is admitted")
	}
	wait.Eventually(t, "the node is ready, and lists the users", func() bool {
		return clustertest.Inside(n).Unready() == "" && strings.Contains(n.Status().Problem, "changes, goes, shrinks;")
	})

	replace(t, clustertest.ConfigOf(n).NATSConfig, after)
	wait.Eventually(t, "the users can log in again", func() bool {
		overNATS, overHTTP := admitted("changes", "q")
		return overNATS && overHTTP && admits(n, natsgo.UserInfo("shrinks", "p")) && n.Status().Problem == ""
	})
}

func TestDifferentPasswordsAreAProblem(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 2, func(c *node.Config) { c.NATSConfig = clustertest.NATSConfigFile(t, usersText(soundUser)) })
	changed := usersText(`{user: admin, password: q}`)
	replace(t, clustertest.ConfigOf(nodes[0]).NATSConfig, changed)
	for _, n := range nodes {
		wait.Eventually(t, n.ID()+" reports it", func() bool { return strings.Contains(n.Status().Problem, "passwords or their hashes differ") })
	}
	replace(t, clustertest.ConfigOf(nodes[1]).NATSConfig, changed)
	wait.Eventually(t, "the problem ends", func() bool { return nodes[0].Status().Problem+nodes[1].Status().Problem == "" })
}

func TestDifferentQuotasAreAProblem(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) {
		switch c.ID {
		case "n2":
			c.MaxPrefixBytes = map[string]int64{"shop": 1 << 20}
		case "n3":
			c.MaxDataBytes = 9<<20 + 1
		}
	})
	wait.Eventually(t, "n1 reports both", func() bool { return strings.Contains(nodes[0].Status().Problem, "quotas differ from those of n2, n3") })
}
