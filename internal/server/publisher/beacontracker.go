package publisher

import (
	"sync"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// BeaconTracker determines from the leader's beacons which events have reached the node's own NATS
// server, and which may have been lost on the way there. Each node runs one.
//
// It is safe for concurrent use. Its methods do not block, read the clock or start goroutines.
//
// # Why it is correct
//
// A beacon proves something only if it came over a known route between the NATS servers: the leader
// knew of the route when it built the beacon, and the route still exists when the beacon arrives.
// NATS servers drop nothing on a route that stays up (ADR 21). Suppose that two beacons came
// over the same route, and that the second one's predecessor is no later than the first. Then
// everything that the leader published between the two has arrived, and so has everything that the
// second beacon reports as published.
//
// After any other beacon, events may be missing. But the leader has published, or republished,
// everything above the beacon's Sent since it learned of the route, so the loss is limited to the
// events above the last received revision and up to Sent.
//
// The leader's own node needs no route to its NATS server, and the routes of an external NATS
// server are not known. In both cases only the sequence of the beacons is checked.
type BeaconTracker struct {
	node  string
	local bool // the NATS server is embedded, so its routes are known

	mu       sync.Mutex
	term     uint64          // highest term of any beacon
	last     lastBeacon      // last beacon that came over a known route
	known    bool            // last is set
	received uint64          // every event up to this revision has reached the NATS server, or is in lost
	lost     *protocol.Range // events to report as lost; nil for none
}

// lastBeacon identifies a beacon and the route over which it came.
type lastBeacon struct{ term, seq, route uint64 }

// NewBeaconTracker returns the BeaconTracker of a node that has just started. Local means that the
// NATS server runs in the node's process, so that its routes are known.
func NewBeaconTracker(node string, local bool) *BeaconTracker {
	return &BeaconTracker{node: node, local: local}
}

// Known reports whether a beacon has come over a known route since the node started.
func (t *BeaconTracker) Known() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.known
}

// Beacon processes a beacon of the node's cluster and returns the acknowledgement to send. Call it
// in the order in which beacons arrive. Routes are the current routes of the node's NATS server, as
// in [protocol.Ack]. It returns false if the beacon must not be acknowledged, because its term is
// over or because there is no longer a route to the leader's NATS server.
func (t *BeaconTracker) Beacon(b protocol.Beacon, routes map[string]uint64) (protocol.Ack, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if b.Term < t.term {
		return protocol.Ack{}, false
	}
	t.term = b.Term
	route, proven := uint64(0), true
	if t.local && b.Node != t.node {
		route = routes[b.Node]
		if route == 0 {
			return protocol.Ack{}, false
		}
		proven = b.Routes[t.node] == route
	}
	if proven {
		t.follow(b, route)
	}
	a := protocol.Ack{Cluster: b.Cluster, Term: b.Term, Node: t.node, Seq: b.Seq, Received: t.received, Proven: proven, Routes: routes}
	if t.lost != nil {
		lost := *t.lost
		a.Lost = &lost
	}
	return a, true
}

// follow processes a beacon that came over a known route.
func (t *BeaconTracker) follow(b protocol.Beacon, route uint64) {
	same := t.known && b.Term == t.last.term
	switch {
	case same && b.Seq < t.last.seq:
		return // an older beacon, delayed on a connection that the publisher has lost
	case b.After == b.Seq && (!same || b.Seq != t.last.seq || route != t.last.route):
		return // a progress message overtook its beacon, because it has its own subscription
	case same && route == t.last.route && b.After <= t.last.seq:
		t.received = max(t.received, b.Published)
	case !t.known:
		t.known, t.received = true, b.Sent
	case b.Sent > t.received:
		from := t.received + 1
		if t.lost != nil {
			from = t.lost.From // one range covers both
		}
		t.lost = &protocol.Range{From: from, To: b.Sent}
		t.received = b.Sent
	}
	t.last = lastBeacon{b.Term, b.Seq, route}
}

// Reset processes a reset. Losses within its range are no longer reported.
func (t *BeaconTracker) Reset(r protocol.Range) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lost != nil && r.From <= t.lost.From && t.lost.To <= r.To {
		t.lost = nil
	}
}
