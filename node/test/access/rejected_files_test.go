package access_test

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestRejectedFileIsAProblem: each file that a node reloads shows in the status and the metrics
// while it cannot be used, and the node stays ready. All nodes run simultaneously, because a
// problem takes several seconds to appear.
func TestRejectedFileIsAProblem(t *testing.T) {
	t.Parallel()
	type rejection struct {
		node       *node.Node
		file, want string
	}
	rejections := make(map[string]rejection)
	for _, use := range certificateUses {
		if use.name != "routes" { // they are not reloaded
			files := clustertest.NewAuthority(t).Issue(expiring(time.Now().Add(time.Hour)))
			n, _ := use.start(t, files)
			rejections[use.name] = rejection{n, files.Key, "TLS files"}
		}
	}
	add := func(name, text, want string, configure func(c *node.Config, file string)) {
		config, file := clustertest.SingleInMemory(t), clustertest.WriteTemp(t, "file", []byte(text))
		configure(&config, file)
		rejections[name] = rejection{clustertest.StartReady(t, config), file, want}
	}
	add("NATSConfig", clustertest.OneUser, "users file", func(c *node.Config, file string) { c.NATSConfig = file })
	add("HTTPUsersFile", clustertest.OneUser, "users file", func(c *node.Config, file string) {
		addr := freeport.Address(t)
		clustertest.NATSServers(t)(clustertest.NATSConfigFile(t, `listen: "`+addr+`"`), addr)
		c.NATS, c.NATSURL, c.HTTP, c.HTTPUsersFile = "", "nats://"+addr, "127.0.0.1:0", file
	})
	var tokenLog clustertest.Log
	add("HTTPTokenFile", "a-token-of-this-test", "token file", func(c *node.Config, file string) {
		c.HTTP, c.HTTPTokenFile, c.Logger = "127.0.0.1:0", file, slog.New(slog.NewTextHandler(&tokenLog, nil))
	})
	add("ClusterSecretFile", "a secret of this test", "secret file", func(c *node.Config, file string) { c.ClusterSecretFile = file })

	for _, r := range rejections {
		rename(t, r.file, r.file+".good")
		replace(t, r.file, "{ typo")
	}
	for name, r := range rejections {
		wait.Eventually(t, name+": the status names the "+r.want, func() bool {
			if name == "WebSocket" { // only a scrape or a client makes the node read these files
				reportedExpiry(t, r.node)
			}
			return strings.Contains(r.node.Status().Problem, r.want)
		})
		if err := r.node.WaitReady(wait.Bounded(t)); err != nil {
			t.Errorf("%s: the node is not ready: %v", name, err)
		}
		if value := gauge(t, r.node, "watchcast_reload_failing"); value != 1 {
			t.Errorf("%s: the metric is %v, want 1", name, value)
		}
	}
	wait.Eventually(t, "the log gives the reason, although no request has needed a token", func() bool {
		return len(tokenLog.Lines("cannot use the new HTTP tokens")) > 0
	})
	for _, r := range rejections {
		rename(t, r.file+".good", r.file)
	}
	for name, r := range rejections {
		wait.Eventually(t, name+": the problem is gone", func() bool { return r.node.Status().Problem == "" })
		if value := gauge(t, r.node, "watchcast_reload_failing"); value != 0 {
			t.Errorf("%s: after the fix, the metric is %v, want 0", name, value)
		}
	}
}
