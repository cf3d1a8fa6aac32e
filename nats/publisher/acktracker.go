package publisher

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	// AckPatience is how long the leader considers a node after its last acknowledgement. A node
	// that is silent for longer no longer delays the safe revision.
	AckPatience = 3 * time.Second
	// LostPause is the minimum time between two resets that are published because the same node
	// reported a loss.
	LostPause = 2 * time.Second
)

// AckTracker records what a node knows about the NATS servers of the other nodes from their acknowledgements:
// always which routes they have to its own NATS server, and, while the node is the leader, up to which
// revision they have received its events. It ignores nodes that are not members of the cluster.
//
// Any goroutine may call its methods. They do not block, do not read the clock and start no goroutines.
type AckTracker struct {
	node string

	mu      sync.Mutex
	members map[string]*nodeState
	term    uint64 // term in which the node leads, or last led; 0 for none
	safe    uint64 // result of safeRevision
	// old has the nodes whose brokers do not know bundles, with the time of their last acknowledgement. Nodes that are
	// not members yet, or no longer, are among them, because their brokers have routes, too.
	old map[string]time.Time
}

// nodeState is what is known about one node.
type nodeState struct {
	term, seq uint64 // of the newest beacon that the node has acknowledged
	route     uint64 // number of the route between its broker and ours; 0 if there is none
	reached   bool   // a beacon of our current term has reached the node over a known route
	// considered is true if the leader takes the node's acknowledgements into account: the node
	// has sent one in this term, or had not stopped when the term began.
	considered bool
	stopped    bool // NodeStopped was called, and no acknowledgement has come since
	lastHeard  time.Time
	received   uint64    // revision that the node has acknowledged in our current term
	newest     uint64    // revision in the newest acknowledgement, that of the beacon above
	lastReset  time.Time // when a reset was last published for a loss that the node reported
}

// NewAckTracker returns the AckTracker of the given node. It has no members until SetMembers is
// called.
func NewAckTracker(node string) *AckTracker {
	return &AckTracker{node: node, members: make(map[string]*nodeState), old: make(map[string]time.Time)}
}

// SetMembers sets the members of the cluster. The node itself may be among them. What is known
// about members that stay is kept.
func (a *AckTracker) SetMembers(ids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	members := make(map[string]*nodeState, len(ids))
	for _, id := range ids {
		if members[id] = a.members[id]; members[id] == nil {
			members[id] = new(nodeState)
		}
	}
	a.members = members
}

// NodeStopped reports that the process of a member seems to have ended. The leader no longer waits for that
// node until it acknowledges something again. If the process is alive after all and has missed events that
// were called safe in the meantime, its [BeaconTracker] detects the loss.
func (a *AckTracker) NodeStopped(node string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m := a.members[node]; m != nil {
		m.considered, m.stopped = false, true
	}
}

// Gone is NodeStopped.
//
// Deprecated: use NodeStopped.
func (a *AckTracker) Gone(node string) { a.NodeStopped(node) }

// beginTerm begins a term in which events after revision from are published. It assumes that
// each running member has received everything up to there. A member that has not will report the
// loss.
func (a *AckTracker) beginTerm(term, from uint64, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.term, a.safe = term, from
	for _, m := range a.members {
		m.reached, m.considered, m.lastHeard, m.received, m.lastReset = false, !m.stopped, now, from, time.Time{}
	}
}

// Ack processes an acknowledgement while the node is a follower. The caller must have checked that it comes
// from the same cluster.
func (a *AckTracker) Ack(k protocol.Ack, now time.Time) { a.receive(k, 0, now) }

// ReceivedByAll returns the revision up to which every event has reached the NATS servers of all members, if
// all of them have acknowledged a beacon of this term. A follower thus learns it before the leader's next
// beacon, so if the leader dies in between, its successor has less to republish.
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

// receive processes an acknowledgement. It returns the range that has to be published as a reset,
// or nil, and whether the node has reported something else that the next beacon has to say. Losses
// above confirmed are ignored, because the node cannot know of such events.
func (a *AckTracker) receive(k protocol.Ack, confirmed uint64, now time.Time) (lost *protocol.Range, news bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	news = a.noteBundles(k, now)
	m := a.members[k.Node]
	if m != nil && k.Term == 0 { // the node has received no beacon since its start, and only reports its routes
		m.stopped = false
		return nil, m.setRoute(k.Routes[a.node]) || news
	}
	if m == nil || k.Term < m.term || k.Term == m.term && k.Seq < m.seq {
		return nil, news
	}
	m.term, m.seq, m.newest, m.stopped = k.Term, k.Seq, k.Received, false
	news = m.setRoute(k.Routes[a.node]) || news
	if k.Term != a.term {
		return nil, news
	}
	m.considered, m.lastHeard, m.received = true, now, k.Received
	m.reached = m.reached || k.Proven
	if k.Lost != nil && k.Lost.To <= confirmed && now.Sub(m.lastReset) >= LostPause {
		m.lastReset = now
		lost = k.Lost
	}
	return lost, news
}

// setRoute records the route of a node and reports whether it has changed.
func (m *nodeState) setRoute(route uint64) bool {
	before := m.route
	m.route = route
	return route != before
}

// noteBundles records whether a node's broker knows bundles, and reports whether that is new.
func (a *AckTracker) noteBundles(k protocol.Ack, now time.Time) bool {
	_, old := a.old[k.Node]
	if k.Bundles {
		delete(a.old, k.Node)
	} else {
		a.old[k.Node] = now
	}
	return old == k.Bundles
}

// allowBundles reports whether the brokers of all nodes that were heard within AckPatience know bundles.
func (a *AckTracker) allowBundles(now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	for node, heard := range a.old {
		if now.Sub(heard) <= AckPatience {
			return false
		}
		delete(a.old, node)
	}
	return true
}

// knownRoutes returns, by node, the route to our broker that each node reported last.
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

// safeRevision returns the revision up to which every event has reached all brokers. Confirmed
// is that revision for the node's own broker. Nodes without an acknowledgement within
// AckPatience are not considered. The result never decreases.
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

// acknowledged reports whether all nodes that are considered have acknowledged the beacon seq of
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

// unreached returns the other nodes that are alive, according to lives, and that no beacon of
// this term has reached over a known route.
func (a *AckTracker) unreached(lives func(node string) bool) (ids []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for id, m := range a.members {
		if id != a.node && !m.reached && lives(id) {
			ids = append(ids, id)
		}
	}
	slices.Sort(ids)
	return ids
}

// waitsFor reports whether the leader considers the node with the given id.
func (a *AckTracker) waitsFor(id string, m *nodeState, now time.Time) bool {
	return id != a.node && m.considered && now.Sub(m.lastHeard) <= AckPatience
}
