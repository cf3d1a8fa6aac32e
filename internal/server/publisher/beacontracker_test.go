package publisher

import (
	"reflect"
	"testing"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// beaconOf returns a beacon for the third node of a cluster. It names route 7 for that node.
func beaconOf(term, seq, after, sent, published uint64) protocol.Beacon {
	return protocol.Beacon{
		Cluster: testCluster, Term: term, Node: "a", Seq: seq, After: after,
		Sent: sent, Published: published, Routes: map[string]uint64{"c": 7},
	}
}

// over returns b with another route for the third node.
func over(b protocol.Beacon, route uint64) protocol.Beacon {
	b.Routes = map[string]uint64{"c": route}
	return b
}

// TestBeaconTracker checks the acknowledgement for each beacon of a sequence.
func TestBeaconTracker(t *testing.T) {
	type step struct {
		beacon   protocol.Beacon
		route    uint64 // current route to the leader's NATS server
		received uint64
		lost     *protocol.Range
	}
	first := step{beaconOf(1, 1, 0, 10, 10), 7, 10, nil}
	for name, steps := range map[string][]step{
		"in turn": {first, {beaconOf(1, 2, 1, 20, 15), 7, 15, nil}, {beaconOf(1, 3, 2, 20, 20), 7, 20, nil}},
		"the first beacon received is in the middle of a term": {{beaconOf(1, 9, 8, 30, 20), 7, 30, nil}, {beaconOf(1, 10, 9, 35, 34), 7, 34, nil}},
		"progress": {
			first, {beaconOf(1, 1, 1, 20, 15), 7, 15, nil}, {beaconOf(1, 2, 1, 20, 20), 7, 20, nil},
			{beaconOf(1, 2, 2, 25, 25), 7, 25, nil},
		},
		"progress overtakes its beacon": {first, {beaconOf(1, 2, 2, 20, 15), 7, 10, nil}, {beaconOf(1, 2, 1, 20, 12), 7, 12, nil}},
		"a beacon is missing":           {first, {beaconOf(1, 3, 2, 20, 18), 7, 20, &protocol.Range{From: 11, To: 20}}},
		"a beacon is missing, but no event": {
			first, {beaconOf(1, 3, 2, 10, 10), 7, 10, nil}, {beaconOf(1, 4, 3, 20, 20), 7, 20, nil}},
		"the leader had lost its connection": {
			first, {beaconOf(1, 2, 1, 20, 15), 7, 15, nil}, {beaconOf(1, 4, 1, 15, 15), 7, 15, nil}, {beaconOf(1, 5, 4, 30, 30), 7, 30, nil}},
		"a beacon of the lost connection is delayed": {
			first, {beaconOf(1, 3, 1, 10, 10), 7, 10, nil}, {beaconOf(1, 2, 1, 20, 10), 7, 10, nil}, {beaconOf(1, 4, 3, 30, 30), 7, 30, nil}},
		"the first beacon of a connection is missing": {first, {beaconOf(1, 5, 4, 30, 30), 7, 30, &protocol.Range{From: 11, To: 30}}},
		"the route was replaced": {
			first, {beaconOf(1, 2, 1, 20, 15), 8, 10, nil},
			{over(beaconOf(1, 3, 2, 30, 25), 8), 8, 30, &protocol.Range{From: 11, To: 30}},
		},
		"the route was replaced while the leader was disconnected": {
			first, {beaconOf(1, 2, 1, 20, 15), 8, 10, nil}, {over(beaconOf(1, 3, 1, 15, 15), 8), 8, 15, &protocol.Range{From: 11, To: 15}}},
		"the route was replaced while nothing was published": {
			first, {beaconOf(1, 2, 1, 10, 10), 8, 10, nil}, {
				over(beaconOf(1, 3, 2, 10, 10), 8), 8, 10, nil,
			}, {over(beaconOf(1, 4, 3, 20, 20), 8), 8, 20, nil}},
		"two losses are reported as one range": {
			first, {
				beaconOf(1, 3, 2, 20, 20), 7, 20, &protocol.Range{From: 11, To: 20},
			}, {
				beaconOf(1, 4, 3, 30, 30), 7, 30, &protocol.Range{From: 11, To: 20},
			}, {beaconOf(1, 6, 5, 40, 40), 7, 40, &protocol.Range{From: 11, To: 40}}},
		"a term begins below the received revision": {first, {beaconOf(2, 1, 0, 8, 8), 7, 10, nil}, {beaconOf(2, 2, 1, 20, 20), 7, 20, nil}},
		"a term begins above the received revision": {first, {beaconOf(2, 1, 0, 12, 12), 7, 12, &protocol.Range{From: 11, To: 12}}},
		"a term begins with lower numbers": {
			{beaconOf(1, 9, 8, 10, 10), 7, 10, nil}, {beaconOf(2, 1, 0, 10, 10), 7, 10, nil},
			{beaconOf(2, 2, 1, 20, 20), 7, 20, nil},
		},
		"progress overtakes the beacon of a new term":  {first, {beaconOf(2, 1, 1, 20, 20), 7, 10, nil}, {beaconOf(2, 1, 0, 10, 10), 7, 10, nil}},
		"the beginning of a term is missing":           {first, {beaconOf(2, 2, 1, 20, 9), 7, 20, &protocol.Range{From: 11, To: 20}}},
		"the beacon of a new term has the next number": {first, {beaconOf(2, 2, 1, 20, 20), 7, 20, &protocol.Range{From: 11, To: 20}}},
	} {
		t.Run(name, func(t *testing.T) {
			h := NewBeaconTracker("c", true)
			for i, s := range steps {
				routes := map[string]uint64{"a": s.route, "b": 3}
				want := protocol.Ack{
					Cluster:  testCluster,
					Term:     s.beacon.Term,
					Node:     "c",
					Seq:      s.beacon.Seq,
					Received: s.received,
					Lost:     s.lost,
					Proven:   s.beacon.Routes["c"] == s.route,
					Routes:   routes,
				}
				if got, ok := h.Beacon(s.beacon, routes); !ok || !reflect.DeepEqual(got, want) {
					t.Fatalf("step %d: the acknowledgement of %+v is %+v, %v; want %+v", i, s.beacon, got, ok, want)
				}
			}
		})
	}
}

// TestBeaconTrackerIgnores checks that some beacons are not acknowledged and change nothing.
func TestBeaconTrackerIgnores(t *testing.T) {
	h := NewBeaconTracker("c", true)
	routes := map[string]uint64{"a": 7}
	h.Beacon(beaconOf(2, 1, 0, 10, 10), routes)
	if a, ok := h.Beacon(beaconOf(1, 2, 1, 20, 20), routes); ok {
		t.Errorf("the beacon of an earlier term was acknowledged with %+v", a)
	}
	if a, ok := h.Beacon(beaconOf(2, 2, 1, 20, 20), nil); ok {
		t.Errorf("a beacon was acknowledged with %+v although there is no route to the leader", a)
	}
	if a, ok := h.Beacon(beaconOf(2, 3, 2, 10, 10), routes); !ok || a.Received != 10 || a.Lost != nil {
		t.Errorf("the next beacon's acknowledgement is %+v, %v; want 10 received and nothing lost", a, ok)
	}
}

// TestBeaconTrackerUnknownRoute checks that a beacon proves nothing if it names another route,
// or none, also just after the start of the node.
func TestBeaconTrackerUnknownRoute(t *testing.T) {
	h := NewBeaconTracker("c", true)
	routes := map[string]uint64{"a": 7}
	for _, b := range []protocol.Beacon{over(beaconOf(1, 1, 0, 10, 10), 0), over(beaconOf(1, 2, 1, 20, 20), 6)} {
		if a, ok := h.Beacon(b, routes); !ok || a.Received != 0 || a.Lost != nil {
			t.Fatalf("the acknowledgement is %+v, %v; want nothing received or lost", a, ok)
		}
	}
	if a, _ := h.Beacon(beaconOf(1, 3, 2, 30, 30), routes); a.Received != 30 || a.Lost != nil {
		t.Fatalf("with a known route the acknowledgement is %+v; want 30 received and nothing lost", a)
	}
}

// TestBeaconTrackerWithoutRoutes checks the leader's own tracker, and that of a node with an
// external NATS server, which know no routes.
func TestBeaconTrackerWithoutRoutes(t *testing.T) {
	for name, h := range map[string]*BeaconTracker{"leader": NewBeaconTracker("a", true), "external broker": NewBeaconTracker("c", false)} {
		h.Beacon(beaconOf(1, 1, 0, 10, 10), nil)
		if a, ok := h.Beacon(beaconOf(1, 2, 1, 20, 20), nil); !ok || a.Received != 20 || a.Lost != nil {
			t.Errorf("%s: the acknowledgement is %+v, %v; want 20 received", name, a, ok)
		}
		if a, _ := h.Beacon(beaconOf(1, 4, 3, 40, 40), nil); a.Lost == nil || *a.Lost != (protocol.Range{From: 21, To: 40}) {
			t.Errorf("%s: the acknowledgement is %+v; want 21..40 lost", name, a)
		}
	}
}

// TestBeaconTrackerReset checks that a loss is reported until a reset covers it.
func TestBeaconTrackerReset(t *testing.T) {
	h := NewBeaconTracker("c", false)
	h.Beacon(beaconOf(1, 1, 0, 10, 10), nil)
	seq := uint64(2)
	lost := func() *protocol.Range {
		seq++
		a, _ := h.Beacon(beaconOf(1, seq, seq-1, 20, 20), nil)
		return a.Lost
	}
	want := protocol.Range{From: 11, To: 20}
	for _, r := range []protocol.Range{{From: 1, To: 10}, {From: 12, To: 20}, {From: 11, To: 19}, {From: 21, To: 30}} {
		if got := lost(); got == nil || *got != want {
			t.Fatalf("the lost range is %v, want %v", got, want)
		}
		h.Reset(r)
	}
	if got := lost(); got == nil || *got != want {
		t.Fatalf("after resets that do not cover it, the lost range is %v, want %v", got, want)
	}
	h.Reset(protocol.Range{From: 5, To: 25})
	if got := lost(); got != nil {
		t.Fatalf("after a reset that covers it, the lost range is %v, want none", got)
	}
}

// TestMessagesThatProveNothingNew: neither changes the received revision, or reports a loss.
func TestMessagesThatProveNothingNew(t *testing.T) {
	for name, c := range map[string]struct {
		beacon protocol.Beacon
		route  uint64
	}{
		"a beacon that confirms less than was sent": {protocol.Beacon{Seq: 2, After: 1, Sent: 20, Published: 15}, 1},
		"a progress message on a new route":         {protocol.Beacon{Seq: 1, After: 1, Sent: 30, Published: 30}, 2},
	} {
		tracker := NewBeaconTracker("b", true)
		receive := func(b protocol.Beacon, route uint64) protocol.Ack {
			b.Term, b.Node, b.Routes = testTerm, "a", map[string]uint64{"b": route}
			k, _ := tracker.Beacon(b, map[string]uint64{"a": route})
			return k
		}
		receive(protocol.Beacon{Seq: 1, Sent: 20, Published: 10}, 1)
		if k := receive(c.beacon, c.route); k.Received != 20 || k.Lost != nil {
			t.Errorf("%s: received %d and lost %v, want 20 and nothing", name, k.Received, k.Lost)
		}
	}
}
