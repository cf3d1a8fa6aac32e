package embedded_test

import (
	"runtime"
	"testing"
	"weak"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// isFreed returns a function that reports whether the garbage collector has freed p.
func isFreed[T any](p *T) func() bool {
	pointer := weak.Make(p)
	return func() bool {
		runtime.GC()
		return pointer.Value() == nil
	}
}

// TestClosedNodeIsFreed: an application that restarts its node does not accumulate the earlier
// ones.
func TestClosedNodeIsFreed(t *testing.T) {
	for name, start := range map[string]func(*testing.T) []*node.Node{
		"plain": func(t *testing.T) []*node.Node {
			return []*node.Node{clustertest.StartReady(t, clustertest.SingleWithHTTP(t))}
		},
		"users": func(t *testing.T) []*node.Node {
			config := clustertest.SingleWithHTTP(t)
			config.NATSConfig = clustertest.NATSConfigFile(t, clustertest.OneUser)
			n := clustertest.StartReady(t, config)
			clustertest.Connect(t, n.NATSURL(), natsgo.UserInfo("app", "secret"))
			return []*node.Node{n}
		},
		"routes": func(t *testing.T) []*node.Node { return clustertest.StartCluster(t, 3) },
	} {
		parts := make(map[string]func() bool)
		t.Run(name, func(t *testing.T) { // its cleanups close the nodes
			nodes := start(t)
			clustertest.PutAtLeader(t, nodes, "app.a", "1")
			for _, n := range nodes {
				parts[n.ID()] = isFreed(n)
				parts["the store of "+n.ID()] = isFreed(clustertest.Inside(n).Machine)
			}
		})
		for part, freed := range parts {
			wait.Eventually(t, name+": "+part+" is freed", freed)
		}
	}
}
