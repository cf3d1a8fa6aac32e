package http_test

import (
	"net/http"
	"sync"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestForwardedRequestsDoNotWaitForEachOther: a follower learns from its health checks how many
// connections it may open, so a burst reaches the leader even if none of its requests gets a
// response.
func TestForwardedRequestsDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	const burst = 100 // twice what a follower opens unasked
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) { clustertest.Tuning(c).OpenFiles = 20_000 })
	leader, followers := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "k", "v")
	var puts sync.WaitGroup
	defer puts.Wait()
	consensus := clustertest.Inside(leader).Consensus
	defer consensus.Compaction.Hold()()
	before := consensus.LastIndex()
	for range burst {
		puts.Go(func() {
			r, _ := http.NewRequest("PUT", followers[0].HTTPURL()+"/v1/kv/k", nil)
			if resp, err := http.DefaultClient.Do(r); err == nil {
				resp.Body.Close()
			}
		})
	}
	wait.Eventually(t, "the leader has proposed all puts", func() bool { return consensus.LastIndex() >= before+burst })
}
