package publisher

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// AckPatience is how long the leader waits for a node's next acknowledgement. A node that is
	// silent for longer no longer holds back the safe revision.
	AckPatience = 3 * time.Second
	// LostPause is the minimum time between two resets that are published because the same node
	// reported a loss.
	LostPause = 2 * time.Second
)

// AckTracker records what a node knows about the NATS servers of the other nodes from their
// acknowledgements: always which routes they have to its own NATS server, and, while the node is
// the leader, up to which revision they have received its events. It ignores nodes that are not
// members of the cluster.
//
// It is safe for concurrent use. Its methods do not block, read the clock or start goroutines.
type AckTracker struct {
	node string

	mu      sync.Mutex
	members map[string]*nodeState
	term    uint64 // term in which this node is, or last was, the leader; 0 for none
	safe    uint64 // result of safeRevision
	// noBundles maps each node whose NATS server does not support bundles to the time of its last
	// acknowledgement. It includes future and former members, because their servers also have
	// routes.
	noBundles map[string]time.Time
}

// nodeState is what is known about one node.
type nodeState struct {
	term, seq uint64 // of the newest beacon that the node has acknowledged
	route     uint64 // number of the route between its NATS server and ours; 0 if there is none
	reached   bool   // a beacon of our current term has reached the node over a known route
	// tracked is true if the leader waits for the node's acknowledgements: the node has sent one in
	// this term, or was running when the term started.
	tracked   bool
	stopped   bool // NodeStopped was called, and no acknowledgement has arrived since
	lastHeard time.Time
	received  uint64    // revision that the node has acknowledged in our current term
	newest    uint64    // revision in the acknowledgement of the beacon (term, seq)
	lastReset time.Time // when a reset was last published for a loss that the node reported
}

// NewAckTracker returns the AckTracker of the given node. It has no members until SetMembers is
// called.
func NewAckTracker(node string) *AckTracker {
	return &AckTracker{node: node, members: make(map[string]*nodeState), noBundles: make(map[string]time.Time)}
}

// SetMembers sets the members of the cluster, which may include this node. Existing members keep
// their state.
func (a *AckTracker) SetMembers(ids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	members := make(map[string]*nodeState, len(ids))
	for _, id := range ids {
		members[id] = a.members[id]
		if members[id] == nil {
			members[id] = new(nodeState)
		}
	}
	a.members = members
}

// NodeStopped reports that a member's process seems to have exited. The leader stops waiting for
// that node until its next acknowledgement. If the process is in fact alive and missed events that
// were declared safe in the meantime, its [BeaconTracker] detects the loss.
func (a *AckTracker) NodeStopped(node string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m := a.members[node]; m != nil {
		m.tracked, m.stopped = false, true
	}
}

// beginTerm starts a term that publishes the events after revision from. It assumes that every
// running member has received everything up to that revision; one that has not will report the
// loss.
func (a *AckTracker) beginTerm(term, from uint64, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.term, a.safe = term, from
	for _, m := range a.members {
		m.reached, m.tracked, m.lastHeard, m.received, m.lastReset = false, !m.stopped, now, from, time.Time{}
	}
}

// Ack processes an acknowledgement while the node is a follower. The caller must have checked that
// it comes from the same cluster.
func (a *AckTracker) Ack(k protocol.Ack, now time.Time) { a.receive(k, 0, now) }

// ReceivedByAll returns the revision up to which every event has reached the NATS servers of all
// members, if all of them have acknowledged a beacon of this term. A follower thus learns it before
// the leader's next beacon, so if the leader dies in between, its successor has less to republish.
func (a *AckTracker) ReceivedByAll(term uint64) (revision uint64, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	revision = math.MaxUint64
	for _, m := range a.members {
		if m.term != term {
			return 0, false
		}
		revision = min(revision, m.newest)
	}
	return revision, len(a.members) > 0
}

// receive processes an acknowledgement. It returns the range to publish as a reset, if any, and
// whether the node reported a change that calls for a new beacon. Losses above confirmed are
// ignored, because the node cannot know of those events.
func (a *AckTracker) receive(k protocol.Ack, confirmed uint64, now time.Time) (lost *protocol.Range, changed bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	changed = a.noteBundles(k, now)
	m := a.members[k.Node]
	if m != nil && k.Term == 0 { // the node has received no beacon since its start, and only reports its routes
		m.stopped = false
		return nil, m.setRoute(k.Routes[a.node]) || changed
	}
	if m == nil || k.Term < m.term || k.Term == m.term && k.Seq < m.seq {
		return nil, changed
	}
	m.term, m.seq, m.newest, m.stopped = k.Term, k.Seq, k.Received, false
	changed = m.setRoute(k.Routes[a.node]) || changed
	if k.Term != a.term {
		return nil, changed
	}
	m.tracked, m.lastHeard, m.received = true, now, k.Received
	m.reached = m.reached || k.Proven
	if k.Lost != nil && k.Lost.To <= confirmed && now.Sub(m.lastReset) >= LostPause {
		m.lastReset = now
		lost = k.Lost
	}
	return lost, changed
}

// setRoute records the route of a node and reports whether it has changed.
func (m *nodeState) setRoute(route uint64) bool {
	before := m.route
	m.route = route
	return route != before
}

// noteBundles records whether a node's NATS server supports bundles, and reports whether that has
// changed.
func (a *AckTracker) noteBundles(k protocol.Ack, now time.Time) bool {
	_, unsupported := a.noBundles[k.Node]
	if k.Bundles {
		delete(a.noBundles, k.Node)
	} else {
		a.noBundles[k.Node] = now
	}
	return unsupported == k.Bundles
}

// allowBundles reports whether every node that responded within AckPatience supports bundles.
func (a *AckTracker) allowBundles(now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for node, heard := range a.noBundles {
		if now.Sub(heard) <= AckPatience {
			return false
		}
		delete(a.noBundles, node)
	}
	return true
}

// knownRoutes returns the route to our NATS server that each node last reported.
func (a *AckTracker) knownRoutes() map[string]uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	routes := make(map[string]uint64, len(a.members))
	for id, m := range a.members {
		if m.route != 0 {
			routes[id] = m.route
		}
	}
	return routes
}

// hasOthers reports whether the cluster has other nodes.
func (a *AckTracker) hasOthers() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.members) > 1
}

// safeRevision returns the revision up to which every event has reached all NATS servers, given
// that this node's server has confirmed everything up to confirmed. It ignores nodes that have been
// silent for AckPatience. The result never decreases.
func (a *AckTracker) safeRevision(confirmed uint64, now time.Time) uint64 {
	a.mu.Lock()
	defer a.mu.Unlock()
	safe := confirmed
	for id, m := range a.members {
		if a.waitsFor(id, m, now) {
			safe = min(safe, m.received)
		}
	}
	a.safe = max(a.safe, safe)
	return a.safe
}

// acknowledged reports whether every node that the leader waits for has acknowledged beacon seq of
// this term.
func (a *AckTracker) acknowledged(seq uint64, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, m := range a.members {
		if a.waitsFor(id, m, now) && (m.term != a.term || m.seq < seq) {
			return false
		}
	}
	return true
}

// unreached returns the other running nodes that no beacon of this term has reached over a known
// route.
func (a *AckTracker) unreached(isRunning func(node string) bool) (ids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, m := range a.members {
		if id != a.node && !m.reached && isRunning(id) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// waitsFor reports whether the leader waits for the given node's acknowledgements.
func (a *AckTracker) waitsFor(id string, m *nodeState, now time.Time) bool {
	return id != a.node && m.tracked && now.Sub(m.lastHeard) <= AckPatience
}
