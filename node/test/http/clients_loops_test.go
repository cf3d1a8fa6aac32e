package http_test

import (
	"slices"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// sendFollow sends the next request of f, and ignores its reply.
func sendFollow(t *testing.T, f *natstest.Follower) {
	t.Helper()
	request := f.Request()
	request.Reply = natsgo.NewInbox()
	if err := f.Conn.PublishMsg(request); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, wait.Bounded(t), f.Conn)
}

// TestFollowLoopsAreListed: whether a loop is waiting, between two requests or reconnecting, its key has
// a watcher.
func TestFollowLoopsAreListed(t *testing.T) {
	t.Parallel()
	n := startSampled(t)
	conn := clustertest.Connect(t, n.NATSURL(), natsgo.Name("router"))
	idle := natstest.Follow(t, conn, "kv.since", "idle.>", "Kv-Follow", "1m")
	idle.Want("reset")
	for range 3 {
		sendFollow(t, idle)
	}
	natstest.Follow(t, conn, "kv.stale.since.frozen", "").Want("reset")
	wait.Eventually(t, "the requests wait", func() bool {
		return clustertest.Metric(t, n.Node, "watchcast_follow_waiting.*") == 3 && n.Status().Events.Watchers == 1
	})
	l := n.sample(t, func() {
		for range 3 {
			script := clustertest.Connect(t, n.NATSURL(), natsgo.Name("script"))
			natstest.Follow(t, script, "kv.since", "busy.>").Want("reset")
			script.Close()
		}
		wait.Eventually(t, "the script has left", func() bool { return n.Status().Clients.Connected == 1 })
	})
	for name, want := range map[string][]census.Pattern{
		"router": {{Match: "idle.>", Watches: 3}, {Match: "frozen.>", Watches: 1}},
		"script": {{Match: "busy.>", Watches: 1}},
	} {
		if got := clientNamed(t, l, name).Patterns; !slices.Equal(got, want) {
			t.Errorf("%s watches %v, want %v", name, got, want)
		}
	}
	if slices.ContainsFunc(l.Clients, func(c *census.Client) bool { return c.Via == "in-process" }) {
		t.Errorf("the loops also count as in-process watchers: %s", clustertest.AsJSON(t, l))
	}
}

// TestClientsTellsWhichLoopLags: any node lists the loops of another, with the age of the oldest change
// that each lacks.
func TestClientsTellsWhichLoopLags(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, instantSample, clustertest.InMemory))
	follow := func(name, pattern string, headers ...string) *natstest.Follower {
		return natstest.Follow(t, clustertest.Connect(t, others[0].NATSURL(), natsgo.Name(name)), "kv.since", pattern, headers...)
	}
	for _, f := range []*natstest.Follower{follow("frozen", "shop.>"), follow("current", "shop.quiet")} {
		f.Want("reset")
		sendFollow(t, f)
	}
	sendFollow(t, follow("new", "shop.>"))
	sendFollow(t, follow("foreign", "shop.>", "Kv-Position", "1-00000000"))
	sendFollow(t, follow("unrelated", "other.>"))
	sendFollow(t, follow("rejected", "shop..>"))
	before := time.Now()
	clustertest.Put(t, leader, "shop.a", "1")
	after := time.Now()
	last := clustertest.Put(t, leader, "shop.a", "2")
	wait.Eventually(t, "the node has the changes", func() bool { return others[0].Revision() >= last })

	least := time.Since(after).Seconds() - 0.002
	l := listClients(t, others[1], "match=shop")
	most := time.Since(before).Seconds() + 0.002
	var got []string
	for _, loop := range l.Loops {
		got = append(got, loop.Name+" "+string(loop.State))
	}
	if want := []string{"foreign reset", "frozen behind", "new listing", "current current"}; !slices.Equal(got, want) || l.Missing != nil {
		t.Fatalf("the listing is %s, want the loops %q", clustertest.AsJSON(t, l), want)
	}
	if f := l.Loops[1]; f.Lag < least || f.Lag > most || f.LastRequest < least-1 || f.Node != others[0].ID() || f.Address != "127.0.0.1" || f.Match != "shop.>" {
		t.Errorf("the frozen loop is %+v, want a lag of %.3f to %.3f s", f, least, most)
	}
}

// TestFollowMetrics: a loop's first listing is no reset.
func TestFollowMetrics(t *testing.T) {
	t.Parallel()
	n := startSampled(t)
	conn := clustertest.Connect(t, n.NATSURL())
	natstest.Follow(t, conn, "kv.since", "k").Want("reset")
	natstest.Follow(t, conn, "kv.since", "k", "Kv-Position", "1-00000000").Want("reset")
	sendFollow(t, natstest.Follow(t, conn, "kv.since", "k", "Kv-Position", "nonsense"))
	for name, want := range map[string]float64{"waiting": 0, "replies_total": 2, "resets_total": 1, "rejections_total": 1} {
		wait.Eventually(t, "the metric "+name+" is right", func() bool { return clustertest.Metric(t, n.Node, "watchcast_follow_"+name+".*") == want })
	}
}
