package failover_test

import (
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestSlowDisksElectALeader: a vote takes several election timeouts to store, and in one case
// longer than a request between nodes may take. The nodes still elect a leader, and report the slow
// disk in the meantime.
func TestSlowDisksElectALeader(t *testing.T) {
	t.Parallel()
	const timeout = 500 * time.Millisecond
	crash := func(t *testing.T, n *node.Node) { clustertest.Kill(t, n, nil) }
	stop := func(t *testing.T, n *node.Node) { clustertest.Stop(t, n) }
	var cases longtest.Subtests
	defer cases.Wait()
	for _, c := range []struct {
		name       string
		size, slow int // slow counts the remaining nodes that have a slow disk
		write      time.Duration
		end        func(*testing.T, *node.Node)
	}{
		{"after a crash", 3, 2, 800 * time.Millisecond, crash},
		{"after a clean stop", 3, 2, 500 * time.Millisecond, stop},
		{"five nodes", 5, 4, 500 * time.Millisecond, crash},
		{"one fast and one slow disk", 3, 1, 500 * time.Millisecond, crash},
	} {
		cases.Run(t, c.name, func(t *testing.T) {
			log := new(clustertest.Log)
			nodes := clustertest.StartCluster(t, c.size, func(c *node.Config) {
				c.ElectionTimeout, c.Logger = timeout, slog.New(slog.NewTextHandler(log, nil))
			})
			for _, n := range nodes {
				wait.Eventually(t, n.ID()+" has found itself healthy", func() bool { return clustertest.Inside(n).Verdict().Serving })
			}
			leader, others := clustertest.Split(t, nodes)
			for _, n := range others[len(others)-c.slow:] { // the lowest ID stands for election first
				store := clustertest.Inside(n).Consensus.Store
				store.SlowDown(c.write)
				defer store.SlowDown(0)
			}
			term := clustertest.Inside(others[0]).Consensus.Raft.CurrentTerm
			first := term()
			c.end(t, leader)
			// A split vote costs ten seconds here, so the deadline applies to each term, and their
			// number is limited.
			for written := false; !written; {
				current := term()
				if current > first+8 {
					t.Fatalf("no leader has accepted a write in %d terms; the nodes logged %q", current-first, log.Lines("WARN"))
				}
				wait.Eventually(t, "a leader accepts a write, or another term starts", func() bool {
					written = slices.ContainsFunc(others, func(n *node.Node) bool {
						if !clustertest.Inside(n).Leads() {
							return false
						}
						_, err := n.Put(wait.Bounded(t), "k", nil)
						return err == nil
					})
					return written || term() > current
				})
			}
			if len(log.Lines("slow to store votes")) == 0 {
				t.Errorf("no node blamed the disk; they logged %q", log.Lines("unhealthy"))
			}
		})
	}
}
