package access_test

import (
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/network/certs"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	secretOld = "the old secret of the test"
	secretNew = "the new secret of the test"
)

// secretConfig returns the configuration of a node on a loopback address.
func secretConfig(t *testing.T, id, secret string, log *natstest.LogBuffer) node.Config {
	c := node.Config{
		ID: id, DataDir: t.TempDir(), NATS: "127.0.0.1:0", HTTP: "127.0.0.1:0", Raft: freeport.Address(t),
		ClusterSecret: secret, ElectionTimeout: time.Second, Logger: slog.New(slog.NewTextHandler(log, nil)),
	}
	clustertest.Tuning(&c).LaxFirstNode = true
	if secret != "" {
		c.Routes, c.JoinRoutes = freeport.Address(t), []string{freeport.Address(t)}
	}
	return c
}

func secretStart(t *testing.T, c node.Config) (*node.Node, error) {
	n, err := node.Start(natstest.Context(t), c)
	if err == nil {
		t.Cleanup(func() { n.Close() })
	}
	return n, err
}

func TestJoinNeedsTheClusterSecret(t *testing.T) {
	t.Parallel()
	var log natstest.LogBuffer
	first := secretConfig(t, "n1", secretOld, &log)
	leader := clustertest.StartReady(t, first)
	for join, missing := range map[string]string{first.Raft: "only nodes with the cluster secret", leader.HTTPURL(): "n2 has no cluster secret"} {
		for secret, want := range map[string]string{secretNew: "it has a different cluster secret", "": missing} {
			c := secretConfig(t, "n2", secret, &log)
			c.Join = join
			if _, err := secretStart(t, c); !errors.Is(err, node.ErrJoin) || !strings.Contains(err.Error(), want) {
				t.Fatalf("joining at %s with the secret %q: %v; want %q", join, secret, err, want)
			}
		}
	}
	if members := leader.Members(); len(members) != 1 {
		t.Errorf("members = %+v, want only the leader", members)
	}
	if strings.Contains(log.String(), "secret of the test") {
		t.Error("the log contains a secret")
	}
}

// TestMemberNeedsACommonSecret restarts a member with a new secret. It receives no data until the
// leader's file lists that secret too, as during a rotation.
func TestMemberNeedsACommonSecret(t *testing.T) {
	t.Parallel()
	var log natstest.LogBuffer
	ctx := natstest.Context(t)
	first, second := secretConfig(t, "n1", secretOld, &log), secretConfig(t, "n2", secretOld, &log)
	first.ClusterSecret, first.ClusterSecretFile = "", filepath.Join(t.TempDir(), "secrets")
	replace(t, first.ClusterSecretFile, secretOld)
	leader := clustertest.StartReady(t, first)
	second.Join, second.JoinRoutes, second.Nonvoter = first.Raft, []string{first.Routes}, true
	member, err := secretStart(t, second)
	if err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the member has joined", func() bool { return strings.Contains(log.String(), "msg=joined") })
	if err := member.Close(); err != nil {
		t.Fatal(err)
	}
	revision, err := leader.Put(ctx, "private", []byte("v"))
	if err != nil {
		t.Fatal(err)
	}

	second.ClusterSecret = secretNew
	if member, err = secretStart(t, second); err != nil {
		t.Fatal(err)
	}
	caughtUp := func() bool { return member.Status().Revision >= revision }
	wait.Eventually(t, "replication fails", func() bool {
		if caughtUp() {
			t.Fatal("a member with another secret received data")
		}
		for line := range strings.Lines(log.String()) {
			if strings.Contains(line, "part=raft") && strings.Contains(line, "it has a different cluster secret") {
				return true
			}
		}
		return false
	})
	replace(t, first.ClusterSecretFile, secretOld+"\n"+secretNew)
	wait.Eventually(t, "the member catches up", caughtUp)
}

// TestSecretRotationKeepsConnections: two nodes follow the manual's steps, and keep their route and
// Raft's connections. The third stays with the old secret, and loses its own.
func TestSecretRotationKeepsConnections(t *testing.T) {
	t.Parallel()
	var log natstest.LogBuffer
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, func(c *node.Config) {
		c.ClusterSecret, c.ClusterSecretFile = "", clustertest.WriteTemp(t, "secrets", []byte(secretOld))
		c.Logger = slog.New(slog.NewTextHandler(&log, nil))
		// Certs turns on TLS on loopback addresses. With a CA for each node, only the secret connects them.
		var f node.RaftTLS
		c.Certs = t.TempDir()
		f.Cert, f.Key, f.CA = certs.Files(c.Certs)
		clustertest.NewAuthority(t).Into(f, func(c *x509.Certificate) { c.DNSNames = []string{certs.NodeName} })
	}))
	outdated, follower := clustertest.Inside(others[0]), clustertest.Inside(others[1])
	setSecrets := func(text string) {
		for _, n := range []*node.Node{leader, others[1]} {
			replace(t, clustertest.ConfigOf(n).ClusterSecretFile, text)
		}
	}
	setSecrets(secretOld + "\n" + secretNew)
	wait.Eventually(t, "both have the new secret", func() bool { return strings.Count(log.String(), "reloaded the cluster secrets") == 2 })
	route, sockets := follower.Broker.Routes()[leader.ID()], follower.Consensus.Sockets()

	setSecrets(secretNew)
	wait.Eventually(t, "both close their connections with the third", func() bool {
		return strings.Count(log.String(), "no longer trusted") >= 2 && len(outdated.Consensus.Sockets())+len(outdated.Broker.Routes()) == 0
	})
	if now := follower.Broker.Routes()[leader.ID()]; route == 0 || now != route {
		t.Errorf("the route to the leader was number %d, and is %d", route, now)
	}
	kept := slices.ContainsFunc(follower.Consensus.Sockets(), func(c net.Conn) bool { return slices.Contains(sockets, c) })
	if !kept && runtime.GOOS == "linux" { // other systems list no sockets
		t.Error("all of the follower's Raft connections were closed")
	}
}
