//go:build cli

package e2e

import (
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/proctest"
)

// TestClientsOfNewCluster starts nats sub and the clients of compose.yaml as soon as the ports are
// open, while the cluster is still bootstrapping with every timing at its default. TestCompose runs
// the same clients in containers, once the nodes are ready.
func TestClientsOfNewCluster(t *testing.T) {
	t.Setenv("WATCHCAST_CLUSTER_SECRET", "a-secret-of-the-test")
	layout := proctest.NewLayout(t, 3)
	var nodes []node
	for i, address := range layout.NATS {
		nodes = append(nodes, node{start(t, filepath.Join(bin, "node"), layout.Args(i)...), "nats://" + address})
	}
	var plain []*process
	for i, n := range nodes {
		eventually(t, n.url+" is open", func() bool {
			conn, err := net.Dial("tcp", layout.NATS[i])
			return err == nil && conn.Close() == nil
		})
		plain = append(plain, start(t, natsCLI(), "-s", n.url, "--no-context", "sub", "watch.mykey"))
	}
	t.Setenv("WATCHCAST_SERVER", strings.Join(layout.NATS, ","))
	start(t, filepath.Join(bin, "node"), "demo")
	healing := start(t, filepath.Join(bin, "subscriber"), "--state", "demo.>", "mykey")
	raw := start(t, filepath.Join(bin, "subscriber"), "--json", "demo.count", "mykey")
	healing.waitFor(`put +demo\.count`)
	raw.waitFor(`"key":"demo\.count","op":"put"`)

	for i, sub := range append(plain, healing, raw) {
		eventually(t, "every subscriber prints a put of mykey", func() bool { // core NATS delivers at most once
			if strings.Contains(sub.output(), "hello") {
				return true
			}
			nodes[i%len(nodes)].nats("req", "kv.put.mykey", "hello")
			return false
		})
	}
}
