package access_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const wouldBeOpen = "would serve every key without a login"

func withAppUser(t *testing.T) func(*node.Config) {
	file := clustertest.NATSConfigFile(t, usersText(`{user: app, password: secret}`))
	return func(c *node.Config) { c.NATSConfig = file }
}

func withoutUsers(c *node.Config) { c.NATSConfig = "" }

// deleteAccessRecord is the step that removes all users. It also turns the data directory into one
// of release 0.19.
func deleteAccessRecord(t *testing.T, n *node.Node) {
	t.Helper()
	if err := os.Remove(filepath.Join(clustertest.ConfigOf(n).DataDir, "access")); err != nil {
		t.Fatal(err)
	}
}

func TestNodeWithUsersDoesNotRestartOpen(t *testing.T) {
	t.Parallel()
	c := clustertest.Single(t)
	withAppUser(t)(&c)
	clustertest.Stop(t, clustertest.StartReady(t, c))
	c.NATSConfig = clustertest.NATSConfigFile(t, "")
	wantNoStart(t, c, wouldBeOpen)
	c.NATSConfig = ""
	wantNoStart(t, c, wouldBeOpen)

	listen := c.NATS
	c.NATS = node.Off // it serves nobody, and still remembers the users
	clustertest.Stop(t, clustertest.StartReady(t, c))
	c.NATS = listen
	wantNoStart(t, c, wouldBeOpen)

	for _, corrupt := range []string{"", "ope", "\x00\x00\x00\x00\x00"} {
		if err := os.WriteFile(filepath.Join(c.DataDir, "access"), []byte(corrupt), 0o600); err != nil {
			t.Fatal(err)
		}
		wantNoStart(t, c, wouldBeOpen)
	}
}

func TestFirstUsersByReload(t *testing.T) {
	t.Parallel()
	tls := clustertest.TLSBlock(clustertest.NewAuthority(t).Issue(), false)
	c := clustertest.Single(t)
	c.Raft, c.NATSConfig = freeport.Address(t), clustertest.NATSConfigFile(t, tls)
	n := clustertest.StartReady(t, c)
	replace(t, c.NATSConfig, clustertest.OneUser+tls)
	wait.Eventually(t, "the users are rejected, because the Raft port has no secret", clustertest.Inside(n).Broker.RejectsUsers)
	clustertest.Stop(t, n)

	replace(t, c.NATSConfig, tls)
	c.ClusterSecret = clustertest.Secret
	n = clustertest.StartReady(t, c)
	replace(t, c.NATSConfig, clustertest.OneUser+tls)
	wait.Eventually(t, "the users are reloaded", clustertest.Inside(n).Broker.HasUsers)
	clustertest.Stop(t, n)
	replace(t, c.NATSConfig, tls)
	wantNoStart(t, c, wouldBeOpen)
}

func TestCheckAnnouncesTheLoginForHTTP(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	withAppUser(t)(&c)
	announced := func() bool { return strings.Contains(strings.Join(c.Warnings(), ""), "HTTP needs a login") }
	if announced() {
		t.Error("a new node has a warning")
	}
	n := clustertest.StartReady(t, c)
	if announced() {
		t.Error("a node that needs the login already has a warning")
	}
	deleteAccessRecord(t, n)
	if !announced() {
		t.Error("the data directory of 0.19 has no warning")
	}
}

func TestMemberWithoutRecordDoesNotRestartOpen(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, withAppUser(t))
	clustertest.Stop(t, nodes[2])
	deleteAccessRecord(t, nodes[2])
	c := clustertest.ConfigOf(nodes[2])
	withoutUsers(&c)
	wantNoStart(t, c, wouldBeOpen)
	c.DataDir = t.TempDir() // it has lost its disk
	wantStartError(t, c, wouldBeOpen)

	// If it starts first, it finds out later.
	clustertest.Stop(t, nodes[0])
	clustertest.Stop(t, nodes[1])
	open := clustertest.Restart(t, nodes[2], withoutUsers)
	clustertest.Restart(t, nodes[0])
	wantStoppedAsOpen(t, open)
}

func wantStoppedAsOpen(t *testing.T, n *node.Node) {
	t.Helper()
	wait.Eventually(t, n.ID()+" stops", func() bool { return n.Err() != nil })
	if err := n.Err(); !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), wouldBeOpen) {
		t.Errorf("Err = %v; want %q", err, wouldBeOpen)
	}
	clustertest.Inside(n).Broker.Server().WaitForShutdown()
}

func TestOpenNodeIsNoInitialMember(t *testing.T) {
	t.Parallel()
	configs, addUsers := clustertest.ClusterConfigs(t, 2), withAppUser(t)
	addUsers(&configs[1])
	open := clustertest.Start(t, configs[0])
	guarded := clustertest.Start(t, configs[1])
	wantStoppedAsOpen(t, open)
	if members := guarded.Members(); len(members) > 0 {
		t.Errorf("the cluster was bootstrapped with %v", members)
	}
	open.Close()
	wantStartError(t, configs[0], wouldBeOpen)
	clustertest.AwaitLeader(t, []*node.Node{guarded, clustertest.Restart(t, open, addUsers)})
}

// The leader serves no NATS clients and has no users, so it has to ask the member that has.
func TestOpenNodeDoesNotJoin(t *testing.T) {
	t.Parallel()
	token, addUsers := clustertest.TokenFile(t, "a-token-of-this-test"), withAppUser(t)
	leader := clustertest.StartSeed(t, func(c *node.Config) {
		c.NATS, c.HTTPTokenFile, c.Routes, c.ClusterSecret = node.Off, token, freeport.Address(t), clustertest.Secret
	})
	joiner := func(id string) node.Config {
		c := clustertest.JoinConfig(t, leader, id)
		c.HTTPTokenFile, c.Nonvoter = token, true
		return c
	}
	guarded := joiner("n2")
	addUsers(&guarded)
	clustertest.Join(t, guarded)

	open := joiner("n3")
	for _, open.Join = range []string{leader.HTTPURL(), clustertest.ConfigOf(leader).Raft, guarded.Raft} {
		wantStartError(t, open, wouldBeOpen)
	}
	if members := leader.Members(); len(members) != 2 {
		t.Errorf("the members are %v; want n1 and n2", members)
	}
	addUsers(&open)
	clustertest.Join(t, open)
}

// The only node that it could query is down, but its NATS server dials the others, which release 0.22
// would admit.
func TestWaitingOpenNodeServesNobody(t *testing.T) {
	t.Parallel()
	leader := clustertest.AwaitLeader(t, clustertest.StartCluster(t, 2, withAppUser(t)))
	c := clustertest.Single(t)
	c.ID, c.Raft, c.Routes, c.ClusterSecret = "n3", freeport.Address(t), freeport.Address(t), clustertest.Secret
	c.AutoJoin, c.JoinRoutes = []string{freeport.Address(t)}, []string{clustertest.ConfigOf(leader).Routes}
	waiting := clustertest.Start(t, c)
	if admits(waiting) {
		t.Error("a client without a login has reached the cluster's NATS servers")
	}
}

// The second half follows "Remove all users" in docs/guide/cluster.md.
func TestClusterGainsAndLosesUsers(t *testing.T) {
	t.Parallel()
	nodes, addUsers := clustertest.StartCluster(t, 3), withAppUser(t)
	restart := func(i int, adjust ...func(*node.Config)) {
		clustertest.Stop(t, nodes[i])
		nodes[i] = clustertest.Restart(t, nodes[i], adjust...)
		clustertest.AwaitLeader(t, nodes)
		clustertest.WaitReady(t, nodes[i])
	}
	restart(2)
	restart(1)
	restart(0, addUsers)
	restart(2)
	restart(1, addUsers)
	restart(2)
	restart(2, addUsers)

	for _, n := range nodes {
		clustertest.Stop(t, n)
		c := clustertest.ConfigOf(n)
		withoutUsers(&c)
		wantNoStart(t, c, filepath.Join(c.DataDir, "access"))
		deleteAccessRecord(t, n)
	}
	for i, n := range nodes {
		nodes[i] = clustertest.Restart(t, n, withoutUsers)
	}
	clustertest.Connect(t, clustertest.AwaitLeader(t, nodes).NATSURL())
}
