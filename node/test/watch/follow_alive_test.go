package watch_test

import (
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// startWaiting returns a loop at n that is current. Its requests wait for longer than any test, so only
// a node can end them.
func startWaiting(t *testing.T, n *node.Node, subject string) *natstest.Follower {
	t.Helper()
	f := natstest.Follow(t, clustertest.Connect(t, n.NATSURL(), natsgo.NoReconnect()), subject, "app.>", "Kv-Follow", "1m")
	f.Want("reset")
	return f
}

// awaitRoutes waits until n has both routes, and has had time to notice them. A node that has only just
// started would not miss one.
func awaitRoutes(t *testing.T, n *node.Node) {
	t.Helper()
	wait.Eventually(t, n.ID()+" has its routes", func() bool { return len(clustertest.Inside(n).Broker.Routes()) == 2 })
	f := natstest.Follow(t, clustertest.Connect(t, n.NATSURL()), "kv.since", "quiet", "Kv-Follow", "1s")
	f.Want("reset")
	f.Step() // this takes several of the node's checks
}

func wantUnavailable(t *testing.T, m *natsgo.Msg) {
	t.Helper()
	if m.Header.Get(micro.ErrorCodeHeader) != "503" || !strings.Contains(m.Header.Get(micro.ErrorHeader), "retry") {
		t.Fatalf("the reply has the headers %v, want a 503", m.Header)
	}
}

// TestFollowHearsOfASilentLeader: nothing that the leader sends arrives, as if it were frozen. Each of
// the identical loops on a connection is told.
func TestFollowHearsOfASilentLeader(t *testing.T) {
	t.Parallel()
	network := clustertest.StartTransparentNetwork(t, 3, clustertest.InMemory, func(c *node.Config) { c.Subjects = nats.Subjects{Watch: "a.events", KV: "a.store"} })
	leader, others := clustertest.Split(t, network.Nodes)
	var replies []func() *natsgo.Msg
	for _, subject := range []string{"a.store.since", "a.store.since.app"} {
		f := startWaiting(t, others[0], subject)
		for range 20 {
			replies = append(replies, sendFollow(t, f))
		}
		natstest.Flush(t, wait.Bounded(t), f.Conn)
	}
	network.Apart(leader).Hold(true, true)
	for _, n := range others {
		network.RoutePath(leader, n).Hold(true, true)
	}
	for _, reply := range replies {
		wantUnavailable(t, reply())
	}
}

// TestFollowHearsOfACrashedMember: any node may have a stale request, so all are rejected. Those for
// the leader keep waiting.
func TestFollowHearsOfACrashedMember(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.InMemory, clustertest.WithHTTP))
	awaitRoutes(t, others[0])
	fresh, stale := startWaiting(t, others[0], "kv.since"), startWaiting(t, others[0], "kv.stale.since.app")
	clustertest.Put(t, leader, "other", "1")
	freshReply, staleReply := sendFollow(t, fresh), sendFollow(t, stale)
	natstest.Flush(t, wait.Bounded(t), fresh.Conn)
	natstest.Flush(t, wait.Bounded(t), stale.Conn)
	clustertest.Kill(t, others[1], nil)
	wantUnavailable(t, staleReply())
	wait.Eventually(t, "the rejection is counted", func() bool { return clustertest.Metric(t, others[0], "watchcast_follow_rejections_total.*") > 0 })
	clustertest.Put(t, leader, "app.a", "1")
	if m := freshReply(); m.Header.Get("Watch-Position") == "" {
		t.Errorf("the request for the leader got %v", m.Header)
	}
}

// TestFollowHearsBeforeItsNodeStops: the leader has the request, and its reply could no longer arrive.
func TestFollowHearsBeforeItsNodeStops(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.InMemory))
	reply := sendIdle(t, leader, startWaiting(t, others[0], "kv.since"))
	clustertest.Stop(t, others[0])
	wantUnavailable(t, reply())
}
