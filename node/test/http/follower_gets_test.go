package http_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// awaitLocalGet returns once a follower has served a get itself. Only a forwarded one makes the
// leader of three nodes send a heartbeat.
func awaitLocalGet(t *testing.T, leader, follower *node.Node, key string) (got clustertest.Response) {
	t.Helper()
	heartbeats := func() uint64 {
		h := clustertest.Inside(leader).Consensus.Heartbeats
		h.Mu.Lock()
		defer h.Mu.Unlock()
		return h.Begun
	}
	wait.Eventually(t, "the follower serves a get itself", func() bool { // periodic heartbeats continue, and a busy host delays it
		before := heartbeats()
		got = clustertest.Do(t, "GET", follower.HTTPURL()+"/v1/kv/"+key, "")
		return heartbeats() == before
	})
	return got
}

// TestFollowerServesGets: its response is the leader's, including the clock.
func TestFollowerServesGets(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	clustertest.Put(t, leader, "k", "v")
	for _, key := range []string{"k", "missing"} {
		got, want := awaitLocalGet(t, leader, others[0], key), clustertest.Do(t, "GET", leader.HTTPURL()+"/v1/kv/"+key, "")
		if got.Code != want.Code || got.Body != want.Body || got.Head.Get("ETag") != want.Head.Get("ETag") {
			t.Errorf("%s at the follower = %+v, want %+v", key, got, want)
		}
		if _, ok := protocol.ParseReading(got.Head.Get(protocol.HeaderClock)); !ok {
			t.Errorf("%s at the follower = %+v, want the leader's clock", key, got)
		}
	}
}

// TestGetAtLaggingFollower: a follower that applies nothing still returns every acknowledged put
// and expiry, and serves gets itself again once it has caught up.
func TestGetAtLaggingFollower(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.StoppedClock))
	clustertest.Put(t, leader, "k", "old")
	clustertest.Put(t, leader, "leased", "permanent")
	awaitLocalGet(t, leader, others[0], "k")
	release := clustertest.Inside(others[0]).Consensus.Compaction.Hold()
	defer release()
	held := clustertest.Put(t, leader, "other", "") // the state machine blocks after this one at the latest
	wait.Eventually(t, "the follower has passed the put on", func() bool { return clustertest.Inside(others[0]).Consensus.AppliedIndex() >= held })

	clustertest.Put(t, leader, "k", "new")
	clustertest.Do(t, "PUT", leader.HTTPURL()+"/v1/kv/leased?ttl=1m", "v")
	clustertest.Advance(t, leader, 2*time.Minute)
	if got := clustertest.Do(t, "GET", others[0].HTTPURL()+"/v1/kv/k", ""); got.Body != "new" {
		t.Errorf("a changed key = %+v, want new", got)
	}
	if got := clustertest.Do(t, "GET", others[0].HTTPURL()+"/v1/kv/leased", ""); got.Code != http.StatusNotFound {
		t.Errorf("an expired key = %+v, want 404", got)
	}
	release()
	awaitLocalGet(t, leader, others[0], "k")
}

// TestGetAtFollowerHasTheExactTTL: also if the follower learns of the TTL only while it catches up.
func TestGetAtFollowerHasTheExactTTL(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.StoppedClock))
	for range 20 {
		clustertest.Put(t, leader, "k", "permanent")
		awaitLocalGet(t, leader, others[0], "k")
		clustertest.Do(t, "PUT", leader.HTTPURL()+"/v1/kv/k?ttl=1h", "v")
		if got := clustertest.Do(t, "GET", others[0].HTTPURL()+"/v1/kv/k", ""); got.Head.Get("Kv-Ttl") != "1h0m0s" {
			t.Fatalf("the key = %+v, want a TTL of 1h", got)
		}
	}
}
