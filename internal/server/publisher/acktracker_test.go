package publisher

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

func ackOf(node string, seq, received uint64) protocol.Ack {
	return protocol.Ack{Cluster: testCluster, Term: testTerm, Node: node, Seq: seq, Received: received}
}

// newTestAckTracker returns the AckTracker of node a, which leads the nodes a, b and c from
// revision 10 on.
func newTestAckTracker(now time.Time) *AckTracker {
	a := NewAckTracker("a")
	a.SetMembers([]string{"a", "b", "c"})
	a.beginTerm(testTerm, 10, now)
	return a
}

// TestAckTrackerUnreached checks that a new leader waits neither for itself nor for nodes that do
// not run, such as the old leader.
func TestAckTrackerUnreached(t *testing.T) {
	a := newTestAckTracker(time.Unix(1, 0))
	if got := a.unreached(func(node string) bool { return node != "c" }); !slices.Equal(got, []string{"b"}) {
		t.Errorf("unreached() = %q, want only b", got)
	}
}

// TestSafe checks the safe revision at different times after the beginning of a term.
func TestSafe(t *testing.T) {
	began := time.Unix(1, 0)
	a := newTestAckTracker(began)
	at := func(after time.Duration, confirmed, want uint64) {
		t.Helper()
		if got := a.safeRevision(confirmed, began.Add(after)); got != want {
			t.Fatalf("%v after the term began, with %d confirmed: safe revision %d, want %d", after, confirmed, got, want)
		}
	}
	ack := func(after time.Duration, k protocol.Ack) { a.Ack(k, began.Add(after)) }
	at(0, 50, 10)
	ack(time.Second, ackOf("b", 1, 30))
	at(time.Second, 50, 10) // c is treated as if it had sent an acknowledgement when the term started
	ack(time.Second, ackOf("c", 1, 40))
	at(time.Second, 50, 30)
	at(time.Second, 20, 30) // the safe revision never decreases
	ack(2*time.Second, ackOf("b", 2, 50))
	at(2*time.Second, 50, 40)
	ack(2*time.Second, ackOf("a", 2, 1))        // ignored: for the node itself, the confirmed revision counts
	ack(2*time.Second, ackOf("x", 2, 1))        // ignored: not a member
	ack(2*time.Second, protocol.Ack{Node: "x"}) // nor is a node that joins and has received no beacon yet
	other := ackOf("c", 2, 45)
	other.Term++
	ack(2*time.Second, other) // ignored: for the beacon of another leader
	at(2*time.Second, 50, 40)
	at(time.Second+AckPatience, 50, 40)
	at(time.Second+AckPatience+1, 50, 50) // c has been silent for too long
	at(time.Minute, 60, 60)
	ack(time.Minute, ackOf("b", 3, 55))
	at(time.Minute, 70, 60)
	a.SetMembers([]string{"a", "c", "d"}) // b was removed, and d has not sent an acknowledgement yet
	at(time.Minute, 80, 80)
	ack(time.Minute, ackOf("d", 9, 81))
	at(time.Minute, 90, 81)
	if len(a.members) != 3 {
		t.Errorf("the tracker remembers %d nodes, want the 3 members", len(a.members))
	}
}

// TestSafeWithoutStoppedNodes checks that the leader does not wait for a node that has stopped, in
// this term and the next, until the node acknowledges something again.
func TestSafeWithoutStoppedNodes(t *testing.T) {
	now := time.Unix(1, 0)
	a := newTestAckTracker(now)
	want := func(confirmed, safe uint64, acknowledged bool) {
		t.Helper()
		if got := a.safeRevision(confirmed, now); got != safe {
			t.Errorf("with %d confirmed: safe revision %d, want %d", confirmed, got, safe)
		}
		if a.acknowledged(7, now) != acknowledged {
			t.Errorf("acknowledged() = %v, want %v", !acknowledged, acknowledged)
		}
	}
	a.Ack(ackOf("b", 7, 40), now)
	want(50, 10, false)
	a.NodeStopped("c")
	want(50, 40, true)
	a.Ack(ackOf("c", 7, 41), now)
	a.Ack(ackOf("b", 8, 60), now)
	want(60, 41, true)
	a.NodeStopped("c")
	a.beginTerm(testTerm+1, 60, now)
	want(70, 60, false) // the leader waits for b
	a.NodeStopped("b")
	want(70, 70, true)
	a.NodeStopped("b")
	a.Ack(protocol.Ack{Node: "b", Routes: map[string]uint64{"a": 1}}, now) // b has started again
	a.beginTerm(testTerm+2, 70, now)
	want(80, 70, false)
	k := ackOf("b", 1, 80)
	k.Term += 2
	a.Ack(k, now)
	want(90, 80, false) // c is still stopped, and b has not acknowledged beacon 7 of this term
}

// TestSafeModel compares the safe revision with a simple model.
func TestSafeModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		now := time.Unix(1, 0)
		a := newTestAckTracker(now)
		type node struct {
			lastBeacon    time.Time
			seq, received uint64
			stopped       bool
		}
		model := map[string]*node{"b": {now, 0, 10, false}, "c": {now, 0, 10, false}}
		safe, confirmed := uint64(10), uint64(10)
		for range rapid.IntRange(1, 60).Draw(t, "steps") {
			switch rapid.IntRange(0, 3).Draw(t, "step") {
			case 0:
				now = now.Add(time.Duration(rapid.IntRange(0, 4000).Draw(t, "ms")) * time.Millisecond)
			case 1:
				confirmed += rapid.Uint64Range(0, 5).Draw(t, "more")
			case 2:
				k := ackOf(rapid.SampledFrom([]string{"a", "b", "c", "x"}).Draw(t, "who"),
					rapid.Uint64Range(0, 20).Draw(t, "seq"), confirmed-rapid.Uint64Range(0, 10).Draw(t, "behind"))
				a.Ack(k, now)
				if m := model[k.Node]; m != nil && k.Seq >= m.seq {
					*m = node{now, k.Seq, k.Received, false}
				}
			case 3:
				who := rapid.SampledFrom([]string{"a", "b", "c", "x"}).Draw(t, "gone")
				a.NodeStopped(who)
				if m := model[who]; m != nil {
					m.stopped = true
				}
			}
			least := confirmed
			for _, m := range model {
				if !m.stopped && now.Sub(m.lastBeacon) <= AckPatience {
					least = min(least, m.received)
				}
			}
			safe = max(safe, least)
			if got := a.safeRevision(confirmed, now); got != safe {
				t.Fatalf("safe revision %d, want %d", got, safe)
			}
		}
	})
}

// TestAckTrackerLost checks that a loss is announced at most once in LostPause for each node,
// and only if the node can know of the events.
func TestAckTrackerLost(t *testing.T) {
	began := time.Unix(1, 0)
	a := newTestAckTracker(began)
	seq := uint64(0)
	tell := func(after time.Duration, node string, lost protocol.Range, want bool) {
		t.Helper()
		seq++
		k := ackOf(node, seq, 50)
		k.Lost = &lost
		got, _ := a.receive(k, 50, began.Add(after))
		if want && (got == nil || *got != lost) || !want && got != nil {
			t.Fatalf("%v into the term, node %s reported the loss of %v: got a reset for %v; want one: %t", after, node, lost, got, want)
		}
	}
	tell(0, "b", protocol.Range{From: 20, To: 51}, false) // 51 was not published yet
	tell(0, "b", protocol.Range{From: 20, To: 50}, true)
	tell(time.Millisecond, "b", protocol.Range{From: 20, To: 50}, false)
	tell(time.Millisecond, "b", protocol.Range{From: 20, To: 49}, false) // too soon, although the range is another one
	tell(time.Millisecond, "c", protocol.Range{From: 20, To: 50}, true)
	tell(time.Millisecond, "a", protocol.Range{From: 20, To: 50}, true)
	tell(time.Millisecond, "x", protocol.Range{From: 20, To: 50}, false)
	tell(LostPause-1, "b", protocol.Range{From: 20, To: 50}, false)
	tell(LostPause, "b", protocol.Range{From: 20, To: 50}, true)
	a.beginTerm(testTerm+1, 10, began.Add(LostPause))
	tell(2*LostPause, "b", protocol.Range{From: 20, To: 50}, false) // acknowledges a beacon of the previous term
}

// TestAckTrackerRoutes checks that the routes which nodes report are known for the beacons, even
// if they were reported to another leader.
func TestAckTrackerRoutes(t *testing.T) {
	a := NewAckTracker("a")
	a.SetMembers([]string{"a", "b", "c"})
	now := time.Unix(1, 0)
	tell := func(node string, term, seq uint64, routes map[string]uint64, want bool) {
		t.Helper()
		if _, changed := a.receive(protocol.Ack{Term: term, Node: node, Seq: seq, Routes: routes, Bundles: true}, 0, now); changed != want {
			t.Fatalf("node %s reports routes %v: changed is %v, want %v", node, routes, changed, want)
		}
	}
	tell("b", 3, 1, map[string]uint64{"a": 5, "c": 9}, true)
	tell("b", 3, 2, map[string]uint64{"a": 5}, false)
	tell("c", 3, 2, map[string]uint64{"b": 5}, false)
	tell("x", 3, 2, map[string]uint64{"a": 5}, false)
	if got, want := a.knownRoutes(), (map[string]uint64{"b": 5}); !reflect.DeepEqual(got, want) {
		t.Fatalf("the routes are %v, want %v", got, want)
	}
	a.beginTerm(4, 10, now)
	tell("b", 3, 3, map[string]uint64{"a": 6}, true)
	tell("b", 3, 2, map[string]uint64{"a": 5}, false) // delayed
	tell("b", 2, 9, map[string]uint64{"a": 5}, false)
	if got, want := a.knownRoutes(), (map[string]uint64{"b": 6}); !reflect.DeepEqual(got, want) {
		t.Fatalf("the routes are %v, want %v", got, want)
	}
}

// TestAckTrackerAcknowledged checks when all other nodes have acknowledged a beacon.
func TestAckTrackerAcknowledged(t *testing.T) {
	began := time.Unix(1, 0)
	a := newTestAckTracker(began)
	want := func(after time.Duration, acknowledged bool) {
		t.Helper()
		if a.acknowledged(5, began.Add(after)) != acknowledged {
			t.Fatalf("%v into the term, acknowledged() = %v, want %v", after, !acknowledged, acknowledged)
		}
	}
	want(0, false)
	a.Ack(ackOf("b", 5, 10), began)
	want(0, false)
	a.Ack(ackOf("c", 4, 10), began)
	want(0, false)
	a.Ack(ackOf("c", 6, 10), began.Add(1))
	want(1, true)
	a.beginTerm(testTerm+1, 10, began.Add(1))
	want(1, false)
	want(AckPatience+2, true) // no node answers, so the leader no longer waits
}

// TestReceivedByAll checks that a follower knows what has reached all NATS servers once every
// member has acknowledged a beacon of the term.
func TestReceivedByAll(t *testing.T) {
	a := NewAckTracker("a")
	a.SetMembers([]string{"a", "b", "c"})
	for _, step := range []struct {
		ack  protocol.Ack
		want uint64 // 0: not known
	}{
		{ackOf("a", 1, 30), 0},
		{ackOf("b", 1, 20), 0},
		{ackOf("c", 1, 40), 20},
		{ackOf("b", 2, 50), 30},
		{ackOf("b", 1, 10), 30}, // delayed
		{protocol.Ack{Cluster: testCluster, Term: testTerm + 1, Node: "c", Seq: 1, Received: 60}, 0},
	} {
		a.Ack(step.ack, time.Unix(1, 0))
		if got, ok := a.ReceivedByAll(testTerm); got != step.want || ok != (step.want > 0) {
			t.Errorf("after %+v, ReceivedByAll() = %d, %v; want %d", step.ack, got, ok, step.want)
		}
	}
}

// TestAckTrackerBundles checks that a NATS server without bundle support disables bundles while its
// node acknowledges beacons, even if the node is not a member.
func TestAckTrackerBundles(t *testing.T) {
	a := NewAckTracker("a")
	a.SetMembers([]string{"a", "b"})
	now := time.Unix(1, 0)
	tell := func(node string, bundles, changed, allowed bool) {
		t.Helper()
		if _, got := a.receive(protocol.Ack{Term: 1, Node: node, Bundles: bundles}, 0, now); got != changed {
			t.Errorf("node %s acknowledged with Bundles %v: changed = %v, want %v", node, bundles, got, changed)
		}
		if got := a.allowBundles(now); got != allowed {
			t.Errorf("after the acknowledgement of %s, allowBundles() = %v, want %v", node, got, allowed)
		}
	}
	tell("b", true, false, true)
	tell("b", false, true, false)
	tell("b", false, false, false)
	tell("b", true, true, true)
	tell("guest", false, true, false)
	now = now.Add(AckPatience)
	if a.allowBundles(now) {
		t.Error("bundles are allowed while the guest may be there")
	}
	if now = now.Add(1); !a.allowBundles(now) {
		t.Error("bundles are not allowed although the guest is gone")
	}
}

// TestNothingIsReceivedWithoutMembers: a joining node must not conclude that every revision is
// safe.
func TestNothingIsReceivedWithoutMembers(t *testing.T) {
	if revision, ok := NewAckTracker("a").ReceivedByAll(testTerm); ok {
		t.Errorf("ReceivedByAll() = %d, want no revision", revision)
	}
}

func TestNodeStaysReachedForTheTerm(t *testing.T) {
	now := time.Unix(1, 0)
	a, proven := newTestAckTracker(now), ackOf("b", 1, 10)
	proven.Proven = true
	a.Ack(proven, now)
	a.Ack(ackOf("b", 2, 10), now)
	if got := a.unreached(func(string) bool { return true }); !slices.Equal(got, []string{"c"}) {
		t.Errorf("unreached() = %q, want only c", got)
	}
}
