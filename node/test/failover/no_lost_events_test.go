package failover_test

import (
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const stalledWrites = 50

// TestFailOver kills the leader while its route to one of the other brokers is stalled. The next leader
// publishes again what that broker has not received, whichever node leads.
func TestFailOver(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]func(*routedCluster) *node.Node{
		"near": func(r *routedCluster) *node.Node { return r.near },
		"far":  func(r *routedCluster) *node.Node { return r.far },
		"any":  func(*routedCluster) *node.Node { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newRoutedCluster(t)
			r.stall()
			last := r.put(r.leader, "stalled", stalledWrites)
			wait.Eventually(t, "the near node knows that everything is published", func() bool { return clustertest.Inside(r.near).Publishing.PublishedRevision() >= last })
			if missed, _ := r.missedAt(r.far); len(missed) < stalledWrites/2 {
				t.Fatalf("%d changes did not arrive over the stalled route; want nearly all of %d", len(missed), stalledWrites)
			}
			r.crash(next(r))
			went := time.Now()
			r.finish()
			r.wantNothingMissed()
			r.noResets(went)
		})
	}
}

// TestFailOverAfterLongStall: a route is stalled for so long that the leader no longer waits for the
// node there. The subscribers at that node are told what they missed.
func TestFailOverAfterLongStall(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	r.stall()
	first := r.put(r.leader, "stalled", 1)
	last := r.put(r.leader, "stalled too", stalledWrites)
	wait.Eventually(t, "the far node is not waited for", func() bool {
		known, _ := clustertest.Inside(r.near).Publishing.Record.Get()
		return known.Revision >= last
	})
	r.crash(r.near)
	r.finish()
	r.heard[r.far].Until("a reset", func(s *clustertest.Subscriber) bool { return len(s.Resets) > 0 })
	r.wantNothingMissed()
	if _, told := r.missedAt(r.far); !slices.Contains(told, first) || !slices.Contains(told, last) {
		t.Errorf("the far subscriber was told of the loss of %d; want %d to %d, which it cannot have received", told, first, last)
	}
	wantARangeANode(t, r.heard[r.far].Losses())
}

// wantARangeANode checks that losses are not announced again as new ones: there is at most one range
// for each of the two followers.
func wantARangeANode(t *testing.T, resets []protocol.Reset) {
	t.Helper()
	ranges := make(map[protocol.Range]bool)
	for _, r := range resets {
		ranges[r.Range] = true
	}
	if len(ranges) > 2 {
		t.Errorf("more than two ranges are announced as lost: %+v", resets)
	}
}

// TestRouteReplaced: what was lost with a broken route is announced as lost, although the leader
// stays. Nothing else is.
func TestRouteReplaced(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	for _, n := range r.nodes {
		if routes := clustertest.Inside(n).Broker.Server.NumRoutes(); routes != 2 {
			t.Fatalf("the broker of %s has %d routes to two others; want one to each", n.ID(), routes)
		}
	}
	r.cut() // nothing was on the route, so there is nothing to announce
	r.formed()
	r.settle()
	r.heard[r.far].NoResets()

	nearRoute := func() [2]uint64 {
		return [2]uint64{clustertest.Inside(r.near).Publishing.Routes()[r.leader.ID()], clustertest.Inside(r.leader).Publishing.Routes()[r.near.ID()]}
	}
	route := nearRoute()
	r.stall()
	first := r.put(r.leader, "stalled", 1)
	last := r.put(r.leader, "stalled too", stalledWrites)
	wait.Eventually(t, "all is published", func() bool { return clustertest.Inside(r.near).Publishing.PublishedRevision() >= last })
	r.cut()
	r.free()
	r.heard[r.far].UntilLost("a reset of what was lost", first, last)
	r.settle()
	r.finish()
	r.wantNothingMissed()
	if now := nearRoute(); now != route {
		t.Logf("the near node's routes from and to the leader were %v and are %v: a busy machine has them break", route, now)
	} else if missed, told := r.missedAt(r.near); len(missed)+len(told) > 0 {
		t.Errorf("the near subscriber has not received %d and %d, though its route has not broken", missed, told)
	}
	before := r.leader.Status().Publish.Resets
	r.settle()
	if now := r.leader.Status().Publish.Resets; now != before || before == 0 {
		t.Errorf("%d resets were announced, then %d; want no more once the next beacon has arrived", before, now)
	}
}

// TestStopOfLeader: when a leader stops cleanly, the next one publishes nothing again.
func TestStopOfLeader(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	last := r.put(r.leader, "before", stalledWrites)
	r.gone = true
	clustertest.Stop(t, r.leader)
	went := time.Now()
	r.finish()
	r.wantNothingMissed()
	r.noResets(went)
	if went.Sub(r.began) >= publisher.AckPatience {
		return // the leader did not wait for all nodes, so repeats are correct
	}
	for n, s := range r.heard {
		s.Lock()
		counts := make(map[uint64]int)
		for _, e := range s.Events {
			if counts[e.Revision]++; counts[e.Revision] > 1 && e.Revision <= last {
				t.Errorf("%s: %s of revision %d came again", n.ID(), e.Key, e.Revision)
				break
			}
		}
		s.Unlock()
	}
}

// TestDeadNodeHoldsUpNothing: the safe revision advances soon after a node has died. If the leader
// waited for AckPatience instead, and leaders failed every few seconds, each new one would publish all
// events of the previous ones again.
func TestDeadNodeHoldsUpNothing(t *testing.T) {
	t.Parallel()
	// The leader would wait at least this long: AckPatience since the node's last acknowledgement.
	const waiting = publisher.AckPatience - protocol.BeaconPeriod
	wait.Faster(t, "the advance of the safe revision", waiting, func() time.Duration {
		r := newRoutedCluster(t)
		clustertest.Kill(t, r.far, nil)
		went := time.Now()
		r.settle()
		return time.Since(went)
	})
}

// TestNewLeaderWaitsForRoutes: a new leader has no route to a live node yet. It waits for the route
// before it publishes, because that node's subscribers would miss the events. But it does not wait for
// ever, and it accepts writes meanwhile.
func TestNewLeaderWaitsForRoutes(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	k, _ := r.linkBetween(r.near, r.far)
	k.Refuse()
	wait.Eventually(t, "there is no route", func() bool { return r.between() == [2]uint64{} })
	went := time.Now()
	r.crash(r.near)
	clustertest.WaitReady(t, r.near)
	last := clustertest.Put(t, r.near, "meanwhile", "x")
	r.heard[r.near].Seen(last)
	if waited := time.Since(went); waited < publisher.MeetPatience {
		t.Errorf("the first event came after %v; want no less than %v without a route", waited, publisher.MeetPatience)
	}
	k.Allow()
	r.heard[r.far].UntilLost("a reset of what could not come", last, last)
	r.finish()
	r.wantNothingMissed()
}

// TestStopOfLeaderBesideDeadNode: a leader that stops does not wait long for a dead node. It records
// what has reached the live ones.
func TestStopOfLeaderBesideDeadNode(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	clustertest.Kill(t, r.far, nil)
	last := r.put(r.leader, "before", 20)
	clustertest.Stop(t, r.leader)
	if got := clustertest.ReadRecord(t, node.Config{DataDir: filepath.Dir(clustertest.Inside(r.leader).Dir.Published())}); got.Revision != last {
		t.Errorf("recorded %+v, want revision %d", got, last)
	}
}
