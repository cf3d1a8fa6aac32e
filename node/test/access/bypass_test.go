package access_test

import (
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	soundUser  = `{user: admin, password: p}`
	halfUser   = `{user: viewer, password: p, permissions: {subscribe: "watch.shop.>"}}`
	deniedUser = `{user: intern, password: p, keys: {read: shop}, permissions: {subscribe: {deny: "watch.shop.secret.>"}}}`
)

func TestFirstStartRejectsBypasses(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(soundUser, halfUser, deniedUser))
	n, err := node.Start(wait.Bounded(t), config)
	if err == nil {
		n.Close()
	}
	if !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), `"viewer"`) || !strings.Contains(err.Error(), `"intern"`) {
		t.Errorf("Start() = %v, want ErrConfig about both users", err)
	}
}

func TestNodeWithDataLocksOutBypasses(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, usersText(soundUser))
	n := clustertest.StartReady(t, config)
	want := func(user string, admitted bool) {
		t.Helper()
		status := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/status", "", "Authorization", basic(user, "p")).Code
		if overNATS := admits(n, natsgo.UserInfo(user, "p")); overNATS != admitted || (status != http.StatusUnauthorized) != admitted {
			t.Errorf("%s: admitted over NATS: %v, HTTP status %d; want admitted: %v", user, overNATS, status, admitted)
		}
	}
	restart := func() {
		t.Helper()
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		n = clustertest.StartReady(t, config)
	}

	replace(t, config.NATSConfig, usersText(soundUser, halfUser))
	wait.Eventually(t, "the reload is rejected", clustertest.Inside(n).Broker.RejectsUsers)
	if err := errors.Join(config.Check()...); err == nil || !strings.Contains(err.Error(), `"viewer"`) {
		t.Errorf("Check() = %v, want an error about the user, so that an upgrade keeps the old node running", err)
	}
	restart()
	want("admin", true)
	want("viewer", false)
	if problem := n.Status().Problem; !strings.Contains(problem, "locked out (viewer)") {
		t.Errorf("problem = %q, want the user that is locked out", problem)
	}

	replace(t, config.NATSConfig, usersText(halfUser))
	restart()
	want("viewer", false)
	if admits(n) {
		t.Error("a node whose users are all locked out needs no login")
	}

	replace(t, config.NATSConfig, usersText(`{user: viewer, password: p, keys: {read: shop}}`))
	wait.Eventually(t, "the problem ends", func() bool { return n.Status().Problem == "" })
	want("viewer", true)
}

func TestDifferentUsersAreAProblem(t *testing.T) {
	t.Parallel()
	const shop = `{user: shop, password: p, keys: {write: shop}}`
	files := make(map[string]string)
	leader, followers := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) {
		c.NATSConfig = clustertest.NATSConfigFile(t, usersText(soundUser, shop))
		files[c.ID] = c.NATSConfig
	}))
	forgotten := followers[0]
	replace(t, files[leader.ID()], usersText(soundUser))
	replace(t, files[followers[1].ID()], usersText(soundUser))
	wait.Eventually(t, "the members show the difference", func() bool {
		return slices.ContainsFunc(leader.Members(), func(m node.Member) bool {
			return m.ID == forgotten.ID() && strings.Contains(m.Problem, "users or their rights differ")
		})
	})
	if got := clustertest.Do(t, "GET", forgotten.HTTPURL()+"/readyz", ""); got.Code != http.StatusOK {
		t.Errorf("/readyz: %d %s, want 200", got.Code, got.Body)
	}
	replace(t, files[forgotten.ID()], usersText(soundUser))
	wait.Eventually(t, "the problem ends", func() bool { return leader.Status().Problem+forgotten.Status().Problem == "" })
}
