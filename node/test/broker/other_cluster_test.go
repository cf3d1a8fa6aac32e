package broker_test

import (
	"strings"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestOtherClusterIsAProblem: a cluster with the same secret takes an address that the first one
// still dials. Both report it for as long as it lasts, and keep serving.
func TestOtherClusterIsAProblem(t *testing.T) {
	t.Parallel()
	start := func(id, routes string, join ...string) *node.Node {
		c := clustertest.SingleWithHTTP(t)
		c.ID, c.Raft, c.Routes, c.JoinRoutes, c.ClusterSecret = id, freeport.Address(t), routes, join, "one secret for both clusters"
		return clustertest.StartReady(t, c)
	}
	retired := freeport.Address(t)
	staging := start("staging", freeport.Address(t))
	clustertest.Stop(t, staging)
	production := start("production", freeport.Address(t), retired)
	term := production.Status().Term
	staging = clustertest.Restart(t, staging, func(c *node.Config) { c.Routes = retired })

	const metric = `watchcast_other_cluster\{.*\}`
	for n, other := range map[*node.Node]*node.Node{production: staging, staging: production} {
		wait.Eventually(t, n.ID()+" reports the other cluster, and is ready", func() bool {
			problem, parts := n.Status().Problem, clustertest.Inside(n)
			return strings.Contains(problem, "its own cluster secret") && strings.Contains(problem, other.ID()) &&
				clustertest.Metric(t, n, metric) == 1 && parts.Unready() == "" && parts.Verdict().Serving
		})
	}
	clustertest.Stop(t, staging)
	wait.Eventually(t, "the problem clears", func() bool {
		return production.Status().Problem == "" && clustertest.Metric(t, production, metric) == 0
	})
	if now := production.Status().Term; now != term {
		t.Errorf("the term changed from %d to %d", term, now)
	}
}
