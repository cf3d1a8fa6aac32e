// Package health judges in one place whether a node is healthy, and what it should do if it is not.
//
// A node cannot tell its own fault from one that the whole cluster shares: a missing leader may be
// an election, and a slow disk may be a busy host. So nodes exchange a [Report] in a [Survey], and
// a node steps aside only if its peers can do better. A [Monitor] turns the node's own [Facts] and
// those reports into a [Verdict]. A [Checker] gathers the facts and acts on the verdict.
package health

import (
	"fmt"
	"slices"
	"time"
)

const (
	// ElectionTime is the least time without a leader that counts as a fault. Most elections are
	// faster.
	ElectionTime = time.Second
	// minTolerance is the least time that any other fault must last. It rides out a route's
	// reconnect and the brief pauses of cloud disks, and leaves enough of five seconds for an
	// election and for clients to move.
	minTolerance = 1500 * time.Millisecond
	// uninformedTime is how long no peer may respond before a node acts without their reports. It
	// is long, because overloaded peers are also silent, and disconnecting clients would add to
	// their load.
	uninformedTime = 15 * time.Second
)

// Tolerance returns how long a fault other than a missing leader must last to count.
func Tolerance(electionTimeout time.Duration) time.Duration {
	return max(minTolerance, 2*electionTimeout)
}

// Descriptions of faults that a node also reports before they have lasted.
const (
	NoLeader = "no leader; is a quorum of the nodes up and connected?"
	NoRoute  = "this node's NATS server has no route to the other nodes' servers, so its clients get no replies or events; check that --join-routes lists their route addresses and that it can reach them, and see its log"
)

const dataLost = "this node's data directory was deleted, moved or replaced, so it accepts no writes, and its data will not survive a restart; take a backup now (watchcast backup --stale FILE), before you stop the node"

// Facts is what a node observes about itself at one moment.
type Facts struct {
	Active    bool   // it has recovered its state, and has not been removed, failed or started to close
	Leader    string // empty if it knows none, or no longer hears from it
	Voters    int
	Revision  uint64    // applied by this node
	Published uint64    // by the leader, as far as this node knows
	Confirmed time.Time // start of the last successful check that this node has every acknowledged write

	Writing   time.Duration          // how long the disk write in progress has taken; 0 if there is none
	LastWrite time.Duration          // how long the previous one took
	StoredBy  func(node string) bool // whether a follower of this node has stored the entries of the write in progress
	SlowVotes bool                   // the disk makes the election in progress longer than the election timeout
	DataLost  bool                   // the data directory is no longer at its path

	NATS         string                 // why the node's own NATS connections do not work; empty if they do
	Unpublished  string                 // why the events of this leader reach nobody; every leader may share that fault
	RouteTo      func(node string) bool // whether this node's NATS clients would be served if that node were the leader
	RoutedQuorum bool                   // its NATS server is connected to those of a quorum, counting itself
	Beacons      bool                   // a leader's beacons reach that server
}

// Report is what a node tells its peers. The zero value, which stands for no report, qualifies a
// node for nothing.
type Report struct {
	Node     string `json:"node"`
	Cluster  string `json:"cluster"`
	Leader   string `json:"leader,omitempty"`
	Revision uint64 `json:"revision"`
	Problem  string `json:"problem,omitempty"`

	Serving  bool `json:"serving,omitempty"`   // clients of another node would be served here
	CanLead  bool `json:"can_lead,omitempty"`  // it would serve a quorum's clients as the leader
	FastDisk bool `json:"fast_disk,omitempty"` // its recent disk writes were far from slow
	CutOff   bool `json:"cut_off,omitempty"`   // it hears from Leader, but its own requests to it go unanswered

	FastQuorum bool `json:"fast_quorum,omitempty"` // without Leader, it reaches enough voters with fast disks for a quorum
	NoNATS     bool `json:"no_nats,omitempty"`     // its connections to external NATS have not worked for a while
	SlowVotes  bool `json:"slow_votes,omitempty"`  // see Facts

	Users        bool   `json:"users,omitempty"`               // the clients of its embedded NATS server must log in
	UsersVersion string `json:"definitions_version,omitempty"` // changes with the users, and says nothing about them
	Quotas       Quotas `json:"quotas,omitzero"`
}

// Verdict is a node's condition, and what it should do about it.
type Verdict struct {
	Report // for the peers; Node and Cluster are not set

	Disk       bool // Problem is about the disk
	Leaderless bool // the node has had no leader for longer than an election takes
	Stranded   bool // it is leaderless, and probably has no route to a leader that is serving
	Stale      bool // the node may be missing changes; Problem says why
	Unverified bool // it is stale only until Facts.Confirmed advances
	Troubled   bool // something may be wrong, so fresh reports are worth their cost

	// The node steps aside in these ways, and only if another node can do better.
	Withdraw        bool   // fail the readiness check with Problem; only a disk fault depends on the other nodes
	MoveWatches     bool   // end HTTP watches
	MoveNATSClients bool   // disconnect NATS clients
	RejectRequests  bool   // fail HTTP requests that need the leader
	Resign          bool   // stop being the leader, without the disk
	Successor       string // transfer leadership to this voter
}

// Monitor tracks how long each fault has lasted. Only one goroutine may use it.
type Monitor struct {
	self          string
	electionLimit time.Duration
	tolerance     time.Duration

	leader      string // the last one known
	leaderSince time.Time

	leaderless, unrouted, disconnected, unpublished, unfit, stalled timer

	slowWrite, stalledWrite time.Time // when a write was last seen to take half the tolerance, and all of it

	awaited uint64 // a revision that the leader has applied and this node has not
	lagging timer  // since awaited was set

	missedAt time.Time // when the node was last seen to miss changes
	missed   string    // why
}

// NewMonitor returns a Monitor for the node with ID self.
func NewMonitor(self string, electionTimeout time.Duration) *Monitor {
	return &Monitor{self: self, electionLimit: max(ElectionTime, 2*electionTimeout), tolerance: Tolerance(electionTimeout)}
}

// Judge returns the verdict at time now. It must be called several times per second.
func (m *Monitor) Judge(now time.Time, f Facts, peers []Peer) (v Verdict) {
	if f.Leader != "" && f.Leader != m.leader {
		m.leader, m.leaderSince = f.Leader, now
	}
	serving := find(peers, func(p Peer) bool { return p.Serving })
	hung, slow := m.judgeDisk(now, f, &v)
	v.CutOff = f.Leader != "" && now.Sub(m.leaderSince) > m.tolerance &&
		find(peers, func(p Peer) bool { return p.ID == f.Leader }).Unanswered > m.tolerance

	leaderless := m.leaderless.run(now, f.Leader == "") > m.electionLimit
	lagging := m.lag(now, f, peers) > m.tolerance
	switch {
	case leaderless:
		m.missedAt, m.missed = now, m.explainNoLeader(f, serving, peers)
	case lagging:
		m.missedAt, m.missed = now, fmt.Sprintf("catching up: this node is more than %v behind the leader; check its disk, its CPU and its link to the leader", m.tolerance)
	}
	v.Stale = m.missedAt.After(f.Confirmed)
	// A slow disk catches up between two writes, which must not make the node fresh each time.
	v.Unverified = v.Stale && !leaderless && !lagging && !slow && f.Leader != ""

	routed := m.isRouted(f, serving)
	unrouted := m.unrouted.run(now, !routed) > m.tolerance
	disconnected := m.disconnected.run(now, f.NATS != "") > m.tolerance
	unpublished := m.unpublished.run(now, f.Unpublished != "") > m.tolerance

	switch {
	case v.Stale:
		v.Problem = m.missed
	case v.CutOff:
		v.Problem = fmt.Sprintf("the leader, %s, does not respond to this node's requests; check that this node can reach its Raft port", f.Leader)
	case disconnected:
		v.Problem = f.NATS
	case unrouted:
		v.Problem = NoRoute
	case unpublished:
		v.Problem = f.Unpublished
	}
	// A node that is current serves reads without its disk, and a load balancer needs it if all
	// disks have stalled.
	v.Withdraw = v.Problem != "" || hung && serving.Serving
	if v.Disk = hung || slow && v.Stale; v.Disk { // the cause of whatever else is wrong
		v.Problem = fmt.Sprintf("this node's disk is slow or hangs: a write to the Raft log takes more than %v; check the disk", m.tolerance)
	}
	v.Leader, v.Revision, v.Leaderless, v.SlowVotes, v.NoNATS = f.Leader, f.Revision, leaderless, f.SlowVotes, disconnected
	v.Serving = f.Active && v.Problem == "" && f.Leader != "" && routed && f.NATS == ""
	v.CanLead = f.Active && !slow && f.Writing <= m.tolerance/2 && !v.Stale && f.RoutedQuorum && f.NATS == ""
	v.Troubled = !v.Serving || f.Writing > m.tolerance/2

	if serving.Serving {
		v.MoveWatches = v.Stale && (!v.Unverified || v.CutOff)
		v.RejectRequests = leaderless || v.CutOff
		// A route may be about to reconnect, unless Raft has lost the leader as well.
		v.MoveNATSClients = (unrouted || leaderless) && serving.Leader != m.self && !f.RouteTo(serving.Leader)
	}
	v.Stranded = leaderless && m.isStranded(f, peers)
	m.judgeResignation(now, f, peers, hung, slow, &v)
	m.judgeTransfer(now, f, peers, !routed || f.NATS != "", &v)
	if f.DataLost {
		m.judgeLostData(f, peers, &v)
	}
	return v
}

// judgeLostData amends the verdict of a node without a data directory, which stores no writes. It
// steps aside only if the others can do without it, because it still serves reads, and its memory
// may hold the only copy of the data.
func (m *Monitor) judgeLostData(f Facts, peers []Peer, v *Verdict) {
	if v.Problem == "" {
		v.Problem = dataLost
	} else {
		v.Problem += " (also, " + dataLost + ")"
	}
	v.Serving, v.CanLead, v.FastDisk, v.FastQuorum, v.Troubled = false, false, false, false, true
	canLead := func(p Peer) bool { return p.Voter && p.CanLead }
	if voters(peers, canLead) <= f.Voters/2 {
		return
	}
	v.Withdraw = true
	if f.Leader == m.self {
		v.Successor = find(peers, canLead).ID
	}
}

// judgeDisk sets v.FastDisk. It reports whether the write in progress is overdue, and whether a
// recent one was.
func (m *Monitor) judgeDisk(now time.Time, f Facts, v *Verdict) (hung, slow bool) {
	if f.Writing > m.tolerance/2 {
		m.slowWrite = now
	}
	hung = f.Writing > m.tolerance
	if hung {
		m.stalledWrite = now
	}
	v.FastDisk = f.LastWrite <= m.tolerance/2 && now.Sub(m.slowWrite) > 2*m.tolerance
	return hung, now.Sub(m.stalledWrite) <= 2*m.tolerance
}

// lag returns how long this node has been waiting for a revision that the leader has applied. It
// follows one revision at a time, because a busy follower is always slightly behind.
func (m *Monitor) lag(now time.Time, f Facts, peers []Peer) time.Duration {
	newest := max(f.Published, find(peers, func(p Peer) bool { return p.ID == f.Leader }).Revision)
	m.awaited = min(m.awaited, newest)                 // a deposed leader may have announced a restore that was never committed
	if f.Revision >= m.awaited || f.Leader == m.self { // the leader has every committed entry
		m.awaited, m.lagging = newest, timer{}
	}
	return m.lagging.run(now, f.Revision < m.awaited)
}

// isRouted reports whether this node's NATS clients can reach the leader. If the node knows none,
// it asks about the leader of a serving peer.
func (m *Monitor) isRouted(f Facts, serving Peer) bool {
	switch {
	case f.Leader != "":
		return f.RouteTo(f.Leader)
	case serving.Serving:
		return f.RouteTo(serving.Leader)
	}
	return !m.unrouted.running() // nothing new is known during an election
}

// isStranded reports whether a leaderless node's NATS clients may be better off elsewhere, although
// no healthy peer says so.
func (m *Monitor) isStranded(f Facts, peers []Peer) bool {
	// A leader whose Raft port is blocked may still serve over NATS.
	if slices.ContainsFunc(peers, func(p Peer) bool { return p.CutOff && p.Leader != m.self && !f.RouteTo(p.Leader) }) {
		return true
	}
	// Without any report, the leader may be behind a missing route. The remaining routes hide that
	// from the check for a partition.
	informed := slices.ContainsFunc(peers, func(p Peer) bool { return p.Unanswered <= max(uninformedTime, m.tolerance) })
	return !informed && !f.Beacons && f.RoutedQuorum && voters(peers, func(p Peer) bool { return !f.RouteTo(p.ID) }) > 0
}

// judgeResignation decides whether a leader resigns because of its disk. It does so only if a
// quorum with fast disks can replace it. Otherwise the next leader would be no better, or there
// would be none, and reads would stop as well.
func (m *Monitor) judgeResignation(now time.Time, f Facts, peers []Peer, hung, slow bool, v *Verdict) {
	v.FastQuorum = v.FastDisk && 1+voters(peers, func(p Peer) bool { return p.FastDisk && p.ID != f.Leader }) > f.Voters/2

	// A leader that has lost links relies on a follower's view of the others, once that can reflect
	// the same write.
	secondHand := m.stalled.run(now, slow) > calmInterval
	if f.Leader != m.self || !hung {
		return
	}
	proven := func(p Peer) bool { return p.FastDisk && f.StoredBy(p.ID) }
	v.Resign = voters(peers, proven) > f.Voters/2 ||
		secondHand && voters(peers, func(p Peer) bool { return proven(p) && p.FastQuorum && p.Leader == m.self }) > 0
}

// judgeTransfer decides whether a leader transfers leadership. unfit means that it cannot serve
// over NATS.
func (m *Monitor) judgeTransfer(now time.Time, f Facts, peers []Peer, unfit bool, v *Verdict) {
	leads := f.Leader == m.self
	// The successor must be fit for the whole time. After NATS has restarted, it may just be the
	// first to reconnect. The time before the election counts, so a node that was already unfit
	// passes leadership on immediately.
	successor := find(peers, func(p Peer) bool { return p.Voter && p.CanLead })
	replaceable := m.unfit.run(now, unfit && successor.CanLead) > m.tolerance && leads
	unreachable := leads && voters(peers, func(p Peer) bool { return p.CutOff && p.Leader == m.self }) > f.Voters/2
	if unreachable && v.Problem == "" {
		v.Problem = "the other nodes cannot reach this node's Raft port; check its firewall and --raft-advertise"
		v.Serving, v.Withdraw = false, true
	}
	if replaceable || unreachable {
		v.Successor = successor.ID
	}
}

// explainNoLeader returns the most specific reason for a missing leader.
func (m *Monitor) explainNoLeader(f Facts, serving Peer, peers []Peer) string {
	// In a leadership transfer, the old leader may keep serving until its successor has stored its
	// vote.
	if serving.Serving && serving.Leader != m.self && !f.SlowVotes {
		return fmt.Sprintf("no leader: %s is the leader, but this node does not hear from it; check the link between their Raft ports", serving.Leader)
	}
	slow := find(peers, func(p Peer) bool { return p.SlowVotes }).ID
	if f.SlowVotes {
		slow = m.self
	}
	if slow != "" {
		return fmt.Sprintf("no leader yet: the election takes long because the disk of %s is slow to store votes; check that disk", slow)
	}
	if slices.ContainsFunc(peers, func(p Peer) bool { return p.Distant }) {
		return "no leader: the nodes may be too far apart for --election-timeout; see this node's log"
	}
	return NoLeader
}

// find returns the first peer that matches, or the zero Peer.
func find(peers []Peer, matches func(Peer) bool) Peer {
	if i := slices.IndexFunc(peers, matches); i >= 0 {
		return peers[i]
	}
	return Peer{}
}

// voters counts the voters among the peers that match.
func voters(peers []Peer, matches func(Peer) bool) (count int) {
	for _, p := range peers {
		if p.Voter && matches(p) {
			count++
		}
	}
	return count
}

// timer measures how long a condition has held without interruption.
type timer struct{ since time.Time }

func (t *timer) run(now time.Time, holds bool) time.Duration {
	switch {
	case !holds:
		t.since = time.Time{}
		return 0
	case !t.running():
		t.since = now
	}
	return now.Sub(t.since)
}

func (t *timer) running() bool { return !t.since.IsZero() }
