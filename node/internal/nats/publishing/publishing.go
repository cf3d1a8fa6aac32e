// Package publishing publishes changes as events while the node is the leader. On every node, it
// tracks which events have reached the NATS servers of all nodes.
//
// The leader sends beacons with the revision that it has published up to. Each node acknowledges
// how much of that has reached its own NATS server, and receives the other nodes' acknowledgements.
// Any node can therefore take over as the leader: it republishes what some node may be missing, or
// announces a loss. That is a [publisher.Member], which this package connects to the node's NATS
// server, the state machine and the record on disk.
package publishing

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/nats/broker"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// Cluster is what the package needs to know about the node's cluster.
type Cluster interface {
	// Cluster returns the constants of the cluster, and whether the node knows them yet.
	Cluster() (fsm.Cluster, bool)
	// Revision returns the revision of the last command that the node has applied.
	Revision() uint64
	MemberIDs() []string
	// IsAlive reports whether a node is connected, and has responded to a heartbeat in the given
	// term.
	IsAlive(node string, term uint64) bool
	// NoteForeignBeacon is called for a beacon that arrives while the node belongs to no cluster.
	// It may come from another cluster on the same NATS servers.
	NoteForeignBeacon(leader string)
	// StopIfAbandoned is called for a beacon from another cluster whose leader took office before
	// this cluster's. If a member has left this cluster for that one, it stops the node and returns
	// true.
	StopIfAbandoned(cluster string) bool
}

// MaxBeaconPeriod is the limit for [Options.BeaconPeriod]. It is the default interval of the
// clients' verifications, and a client does not use beacons that are rarer than those.
const MaxBeaconPeriod = 30 * time.Second

// Options configures a [Publishing].
type Options struct {
	Node     string // this node's ID
	Subjects protocol.Subjects
	Record   string // path of the record; empty for an in-memory node
	Logger   *slog.Logger
	// BeaconPeriod is the interval between the clients' beacons while this node is the leader.
	BeaconPeriod time.Duration
}

// Publishing is this node's part in publishing events.
type Publishing struct {
	Record Record

	options Options
	log     *slog.Logger
	broker  *broker.Broker
	cluster Cluster
	member  *publisher.Member

	beaconMu  sync.Mutex                   // serializes beacons and progress messages, which arrive on separate goroutines
	since     routeTimes                   // used until the first beacon is accepted
	before    uint64                       // revision in the record at startup
	began     atomic.Pointer[time.Time]    // when the leader's term started, according to its last beacon
	announced atomic.Pointer[announcement] // nil until the first beacon
	slowed    atomic.Bool                  // a leader has lengthened the clients' beacon period, and they may not have returned since
	heard     atomic.Pointer[time.Time]    // when the last beacon arrived, or when this node became the leader if later
	other     atomic.Pointer[sighting]     // the last beacon of another cluster

	cancel context.CancelFunc
	tasks  sync.WaitGroup
}

// New returns a Publishing with the record loaded from disk.
func New(o Options) *Publishing {
	p := &Publishing{
		Record:  Record{path: o.Record, log: o.Logger},
		options: o,
		log:     o.Logger,
		member:  publisher.NewMember(o.Node),
		cancel:  func() {},
	}
	p.Record.load()
	return p
}

// Start subscribes to beacons, acknowledgements and resets. Their handlers run on the connection's
// goroutines.
func (p *Publishing) Start(b *broker.Broker, c Cluster) error {
	p.broker, p.cluster = b, c
	known, _ := p.Record.Get()
	p.before = known.Revision
	p.MembersChanged()
	err := p.member.Start(publisher.MemberOptions{
		Receive:  b.Service,
		Send:     b.Publisher,
		Embedded: b.Server() != nil,
		Subjects: p.options.Subjects,
		Logger:   p.log,
		Cluster:  p.clusterID,
		Beacon:   p.receiveBeacon,
		Foreign:  p.receiveForeign,
		Safe:     p.noteSafe,
	})
	if err != nil {
		return fmt.Errorf("node: %w", err)
	}
	if b.Server() != nil && !b.RoutesDisabled() {
		ctx, cancel := context.WithCancel(context.Background())
		p.cancel = cancel
		p.tasks.Go(func() { p.announceRoutes(ctx) })
	}
	return nil
}

// clusterID returns "" while the node belongs to no cluster.
func (p *Publishing) clusterID() string {
	cluster, _ := p.cluster.Cluster()
	return cluster.ID
}

func (p *Publishing) noteSafe(term, revision uint64) {
	p.Record.Note(datadir.Position{Cluster: p.clusterID(), Term: term, Revision: revision})
}

// Close stops the goroutines that Start has started.
func (p *Publishing) Close() {
	p.cancel()
	p.tasks.Wait()
}

// MembersChanged must be called when the members of the cluster may have changed.
func (p *Publishing) MembersChanged() {
	if !p.broker.RoutesDisabled() { // without routes no other node receives events
		p.member.Acks.SetMembers(p.cluster.MemberIDs())
	}
}

// NodeStopped must be called when another node's process has exited.
func (p *Publishing) NodeStopped(node string) { p.member.Acks.NodeStopped(node) }

// PublishedRevision returns the revision that the latest leader has published, or until its first
// beacon the revision in the record.
func (p *Publishing) PublishedRevision() uint64 {
	if a := p.announced.Load(); a != nil {
		return a.revision
	}
	if known, _ := p.Record.Get(); known.Cluster == p.clusterID() {
		return known.Revision
	}
	return 0
}

// LeaderActiveSince reports whether a beacon has arrived after t, and the next one is not overdue.
func (p *Publishing) LeaderActiveSince(t time.Time) bool {
	heard := p.heard.Load()
	return heard != nil && heard.After(t) && time.Since(*heard) < 2*protocol.BeaconPeriod
}

// HearsLeader reports whether a beacon of the current leader has arrived.
func (p *Publishing) HearsLeader() bool {
	p.beaconMu.Lock() // wait until the first beacon's handler has disconnected early subscribers
	defer p.beaconMu.Unlock()
	return p.member.HearsLeader()
}

// Active reports whether the node publishes, as only the leader does. It is for tests.
func (p *Publishing) Active() bool { return p.member.Publisher() != nil }

// Interrupted reports whether the node is publishing, but its NATS server does not accept the
// events.
func (p *Publishing) Interrupted() bool {
	current := p.member.Publisher()
	return current != nil && current.Interrupted()
}

// unheardTimeout is how long a leader may go without receiving its own beacons, which it sends
// every second.
const unheardTimeout = 5 * protocol.BeaconPeriod

// MissesOwnBeacons reports whether this node is publishing, but its other connection does not
// receive its beacons. The events may then reach no one.
func (p *Publishing) MissesOwnBeacons() bool {
	heard := p.heard.Load()
	return p.Active() && heard != nil && time.Since(*heard) > unheardTimeout
}

// sighting is a beacon of another cluster.
type sighting struct {
	cluster, leader string
	at              time.Time
}

// OtherCluster returns the problem and its remedy while beacons of another cluster arrive, and
// otherwise "". It is only for reporting: all nodes of both clusters share the fault, and none can
// tell which cluster should yield.
func (p *Publishing) OtherCluster() string {
	other := p.other.Load()
	if other == nil || time.Since(other.at) > unheardTimeout {
		return ""
	}
	return fmt.Sprintf("%s (other cluster: %s, leader: %s)", p.otherClusterText(), other.cluster, other.leader)
}

func (p *Publishing) otherClusterText() string {
	remedy := "move one of them to different subjects (--watch-root and --kv-root) or NATS servers"
	if p.broker.Server() != nil {
		remedy = "upgrade every node of both to 0.23 or later, or stop one of them, and start it with its own cluster secret or CA"
	}
	return "another cluster uses the same subjects on these NATS servers: their events are mixed, and both may apply each request; " +
		remedy + "; if one was abandoned after losing quorum, stop its nodes"
}

// receiveForeign handles a beacon that is not from this node's cluster, whose ID is own.
func (p *Publishing) receiveForeign(b protocol.Beacon, own string) {
	switch {
	case p.leaderIsNewer(b) && p.cluster.StopIfAbandoned(b.Cluster):
	case own == "":
		p.heard.Store(new(time.Now())) // a restarted node may need a leader to learn its cluster
		p.cluster.NoteForeignBeacon(b.Node)
	default:
		p.other.Store(&sighting{b.Cluster, b.Node, time.Now()})
		p.log.Error(p.otherClusterText(), "cluster", b.Cluster, "leader", b.Node)
	}
}

// receiveBeacon handles the beacons and progress messages of this node's cluster.
func (p *Publishing) receiveBeacon(b protocol.Beacon) {
	p.heard.Store(new(time.Now()))
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	p.began.Store(new(termStart(b)))
	p.noteAnnounced(b)
	p.noteSlowed(b)
	routes, known := p.Routes(), p.member.HearsLeader()
	if !known {
		p.since.note(routes, time.Now())
	}
	p.member.Acknowledge(b, routes)
	if !known && p.member.HearsLeader() && b.Sent > p.before {
		p.broker.DisconnectSubscribers(p.completeSince(b)) // they may have missed events since the node started
	}
}

// completeSince returns the time since which this node's clients have received all of the leader's
// events: the later of when the route to the leader's server was established, and when the term
// started. Events from an earlier leader may have been lost with it.
func (p *Publishing) completeSince(b protocol.Beacon) time.Time {
	route, began := p.since.of(b.Node), termStart(b)
	if began.After(route) {
		return began
	}
	return route
}

// termStart returns when the leader started to publish in its term.
func termStart(b protocol.Beacon) time.Time {
	return time.Now().Add(-time.Duration(b.Age) * time.Millisecond)
}

// leaderIsNewer reports whether this cluster's leader is unknown, or started its term after the
// sender of b.
func (p *Publishing) leaderIsNewer(b protocol.Beacon) bool {
	began := p.began.Load()
	return began == nil || began.After(termStart(b))
}

// Tenure returns the time since the last known leader took office, or 0 if there is none.
func (p *Publishing) Tenure() time.Duration {
	if began := p.began.Load(); began != nil {
		return time.Since(*began)
	}
	return 0
}

// announcement is the highest published revision in the beacons of a term.
type announcement struct {
	term, revision uint64
	node           string
	began          time.Time
}

// noteAnnounced records a beacon. The caller holds beaconMu. A later term may announce a lower
// revision, because its predecessor may have published a restore that was never committed.
func (p *Publishing) noteAnnounced(b protocol.Beacon) {
	if a := p.announced.Load(); a == nil || b.Term > a.term || b.Term == a.term && b.Published > a.revision {
		p.announced.Store(&announcement{b.Term, b.Published, b.Node, termStart(b)})
	}
}

// noteSlowed records whether clients may be receiving only slow beacons. They return to the
// ordinary ones as soon as a slow beacon tells them to, which the leader repeats every second, or
// else after a silence.
func (p *Publishing) noteSlowed(b protocol.Beacon) {
	if time.Duration(b.Period)*time.Millisecond > protocol.BeaconPeriod {
		p.slowed.Store(true)
	} else if time.Since(termStart(b)) > 2*MaxBeaconPeriod {
		p.slowed.Store(false)
	}
}
