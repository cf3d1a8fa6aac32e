//go:build clients

package clients_test

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestHeldBackUserMovesOn: the first node in a client's list has restarted with a right that the
// others lack, so it holds the user back.
func TestHeldBackUserMovesOn(t *testing.T) {
	t.Parallel()
	configs := make(map[string]*node.Config)
	nodes := nodetest.Cluster(t, 3, func(c *node.Config) {
		c.DataDir, c.InMemory = t.TempDir(), false
		c.NATSConfig, c.HTTPUsersOnly = filepath.Join(t.TempDir(), "users.conf"), true
		writeFile(t, c.NATSConfig, `authorization { users = [{user: shop, password: right}] }`)
		configs[c.ID] = c
	})
	config := *configs[nodes[0].ID()]
	if err := nodes[0].Close(); err != nil {
		t.Fatal(err)
	}
	writeFile(t, config.NATSConfig, `authorization { users = [{user: shop, password: right, keys: {write: shop}}] }`)
	first := nodetest.Start(t, func(c *node.Config) { *c = config })
	web, servers := []string{first.HTTPURL(), nodes[1].HTTPURL()}, []string{first.NATSURL(), nodes[1].NATSURL()}

	for _, l := range append([]language{golang}, httpClients...) {
		urls := web
		if l == golang {
			urls = servers
		}
		for _, command := range [][]any{{"put", "shop.a", "1"}, {"get", "shop.a"}, {"mirror", "shop.>"}} {
			startDriver(t, l, options{"user": "shop", "password": "right"}, urls...).do(command...)
		}
	}
	run := func(args ...string) (string, error) {
		output, err := exec.CommandContext(wait.Bounded(t), watchcast(t)[0], append(args, "--user", "shop", "--password", "right")...).CombinedOutput()
		return string(output), err
	}
	for _, args := range [][]string{{"get", "shop.a", "--server", strings.Join(servers, ",")}, {"members", "--http", strings.Join(web, ",")}} {
		if output, err := run(args...); err != nil {
			t.Errorf("%s: %v: %s", args[0], err, output)
		}
	}
	if output, err := run("members", "--http", web[0]); err == nil || !strings.Contains(output, "holds back the user") {
		t.Errorf("members at that node alone: %v: %s; want the reason", err, output)
	}
}
