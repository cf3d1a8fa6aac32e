package access_test

import (
	"errors"
	"net/http"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"
	"golang.org/x/crypto/bcrypt"

	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestHeldBackUserIsSentToAnotherNode: one node restarts with a new file before the others have it.
// It calls neither the new nor the old password wrong, because clients would give up.
func TestHeldBackUserIsSentToAnotherNode(t *testing.T) {
	t.Parallel()
	for change, user := range map[string]string{"rights": `{user: app, password: new, keys: {write: shop}}`, "password": hashedUser(t, "app", "new", bcrypt.MinCost)} {
		t.Run(change, func(t *testing.T) {
			t.Parallel()
			leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) {
				c.NATSConfig, c.NoAdvertise = clustertest.NATSConfigFile(t, usersText(soundUser, hashedUser(t, "app", "old", bcrypt.MinCost))), true
			}))
			clustertest.Stop(t, others[0])
			replace(t, clustertest.ConfigOf(others[0]).NATSConfig, usersText(soundUser, user))
			n := clustertest.Restart(t, others[0])
			for _, password := range []string{"old", "new"} {
				got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/kv/shop.a", "", "Authorization", basic("app", password))
				if got.Code != http.StatusServiceUnavailable || !strings.Contains(got.Body, "holds back") {
					t.Errorf("HTTP with the %s password: %d %s, want 503", password, got.Code, got.Body)
				}
				if _, err := natsgo.Connect(n.NATSURL(), natsgo.UserInfo("app", password)); !natserr.IsHeldBack(err) || errors.Is(err, natsgo.ErrAuthorization) {
					t.Errorf("NATS with the %s password: %v, want %q", password, err, natserr.HeldBack)
				}
			}
			conn := clustertest.Connect(t, n.NATSURL()+","+leader.NATSURL(), natsgo.UserInfo("app", "old"), natsgo.DontRandomize())
			if got := conn.ConnectedServerName(); got != leader.ID() {
				t.Errorf("a plain client is connected to %s, want %s", got, leader.ID())
			}
		})
	}
}

// TestLateMajorityEndsConnections: an outdated node starts before the others, so it admits a user
// whose password has changed. Once they run, that user's connections end, and its client keeps
// trying.
func TestLateMajorityEndsConnections(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.QuickClose, func(c *node.Config) {
		c.NATSConfig, c.NoAdvertise = clustertest.NATSConfigFile(t, usersText(soundUser, hashedUser(t, "app", "old", bcrypt.MinCost))), true
	})
	for _, n := range nodes {
		clustertest.Stop(t, n)
	}
	outdated := clustertest.Start(t, clustertest.ConfigOf(nodes[0]))
	conn := clustertest.Connect(t, outdated.NATSURL(), natsgo.UserInfo("app", "old"), natsgo.MaxReconnects(-1), natsgo.ReconnectWait(50*time.Millisecond))
	other := clustertest.Connect(t, outdated.NATSURL(), natsgo.UserInfo("admin", "p"), natsgo.NoReconnect())
	for _, n := range nodes[1:] {
		replace(t, clustertest.ConfigOf(n).NATSConfig, usersText(soundUser, hashedUser(t, "app", "new", bcrypt.MinCost)))
		clustertest.Start(t, clustertest.ConfigOf(n))
	}
	wait.Eventually(t, "the client is disconnected", conn.IsReconnecting)
	if !other.IsConnected() {
		t.Error("another user's client is disconnected")
	}
	replace(t, clustertest.ConfigOf(nodes[1]).NATSConfig, usersText(soundUser, hashedUser(t, "app", "old", bcrypt.MinCost)))
	wait.Eventually(t, "the client reconnects once the majority has its password", conn.IsConnected)
}

// TestRemovedNodeAdmitsNobody: a removed node gets no definitions, so it cannot tell who was
// revoked, before or after it learns of its removal.
func TestRemovedNodeAdmitsNobody(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) {
		c.NATSConfig, c.NoAdvertise = clustertest.NATSConfigFile(t, usersText(soundUser)), true
	}))
	config := clustertest.ConfigOf(others[0])
	clustertest.Stop(t, others[0])
	if err := leader.Remove(wait.Bounded(t), config.ID); err != nil {
		t.Fatal(err)
	}
	clustertest.AwaitGone(t, others[1], config.ID)
	config.ElectionTimeout = time.Second // the node waits for multiples of this
	gone := clustertest.Start(t, config)
	if admits(gone, natsgo.UserInfo("admin", "p")) {
		t.Error("the removed node admits a NATS client")
	}
	if err := gone.WaitReady(wait.Bounded(t)); !errors.Is(err, node.ErrRemoved) {
		t.Fatalf("the node reports %v, want its removal", err)
	}
	if code := clustertest.Do(t, "GET", gone.HTTPURL()+"/v1/status", "", "Authorization", basic("admin", "p")).Code; code != http.StatusServiceUnavailable {
		t.Errorf("the removed node responds to a user with %d, want 503", code)
	}
}
