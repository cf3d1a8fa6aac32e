// Package publishing publishes changes as events while the node leads. On every node it tracks which
// events have reached the brokers of all nodes.
//
// A leader sends beacons with the revision up to which it has published. Each node acknowledges how
// much of that has reached its own broker, and receives the acknowledgements of the others. So each
// node can go on as the next leader: it publishes what some node may lack, or announces a loss. The
// rules are in package nats/publisher. This package connects them to the broker, the state machine and
// the record on the disk.
package publishing

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
	"github.com/watchcast/watchcast/node/internal/broker"
	"github.com/watchcast/watchcast/node/internal/datadir"
)

// Cluster is what the package needs to know about the node's cluster.
type Cluster interface {
	// Cluster returns the constants of the cluster, and whether the node knows them yet.
	Cluster() (fsm.Cluster, bool)
	// Revision returns the revision of the last command that the node has applied.
	Revision() uint64
	MemberIDs() []string
	// Lives reports whether a node has answered a heartbeat of the leader in a term, and is
	// connected.
	Lives(node string, term uint64) bool
	// Foreign is called for a beacon that arrives while the node belongs to no cluster. It may
	// come from another cluster at the same brokers.
	Foreign(leader string)
	// GivenUp is called for a beacon of another cluster that was led before this one was. It stops the node and returns
	// true if a member has left this cluster for that one.
	GivenUp(cluster string) bool
}

// Options are the settings of a [Publishing].
type Options struct {
	Node     string // id of this node
	Subjects protocol.Subjects
	Record   string // path of the record; empty for a node in memory
	Logger   *slog.Logger
}

// Publishing is this node's part in publishing events.
type Publishing struct {
	Record Record

	options Options
	log     *slog.Logger
	broker  *broker.Broker
	cluster Cluster

	beaconMu  sync.Mutex               // held while a beacon is handled: beacons and progress come in goroutines of their own
	received  *publisher.BeaconTracker // which of the leader's events this node's broker has received
	others    *publisher.AckTracker    // which events the other nodes have received
	since     routeTimes               // used until the first beacon counts
	before    uint64                   // revision in the record at the start
	began     time.Time                // when the leader began its term, by its last beacon
	announced atomic.Uint64            // highest published revision in a leader's beacon
	current   atomic.Pointer[publisher.Publisher]
	heard     atomic.Pointer[time.Time] // when the last beacon came, or when this node began to lead if that was later

	cancel context.CancelFunc
	tasks  sync.WaitGroup
}

// New returns a Publishing with the record that it has read from the disk.
func New(o Options) *Publishing {
	p := &Publishing{
		Record:  Record{path: o.Record, log: o.Logger},
		options: o,
		log:     o.Logger,
		others:  publisher.NewAckTracker(o.Node),
		cancel:  func() {},
	}
	p.Record.load()
	return p
}

// Start subscribes to beacons, acknowledgements and resets. Their handlers run in goroutines of the
// connection.
func (p *Publishing) Start(b *broker.Broker, c Cluster) error {
	p.broker, p.cluster = b, c
	p.received = publisher.NewBeaconTracker(p.options.Node, b.Server != nil)
	known, _ := p.Record.Get()
	p.before = known.Revision
	p.MembersChanged()
	subjects := p.options.Subjects
	for subject, receive := range map[string]natsgo.MsgHandler{
		subjects.Beacon():   p.receiveBeacon,
		subjects.Progress(): p.receiveBeacon,
		subjects.Ack():      p.receiveAck,
		subjects.Reset():    p.receiveReset,
	} {
		if _, err := b.Service.Subscribe(subject, receive); err != nil {
			return fmt.Errorf("node: subscribe to %s: %w", subject, err)
		}
	}
	if b.Server != nil && !b.Alone() {
		ctx, cancel := context.WithCancel(context.Background())
		p.cancel = cancel
		p.tasks.Go(func() { p.showRoutes(ctx) })
	}
	return nil
}

// Close stops the goroutines that Start has started.
func (p *Publishing) Close() {
	p.cancel()
	p.tasks.Wait()
}

// MembersChanged must be called when the members of the cluster may have changed.
func (p *Publishing) MembersChanged() {
	if !p.broker.Alone() { // without routes no other node receives events
		p.others.SetMembers(p.cluster.MemberIDs())
	}
}

// NodeStopped must be called when the process of another node has ended.
func (p *Publishing) NodeStopped(node string) { p.others.NodeStopped(node) }

// PublishedRevision returns the highest revision that this node knows to be published.
func (p *Publishing) PublishedRevision() uint64 {
	announced := p.announced.Load()
	cluster, _ := p.cluster.Cluster()
	if known, _ := p.Record.Get(); known.Cluster == cluster.ID {
		announced = max(announced, known.Revision)
	}
	return announced
}

// HearsLeader reports whether a beacon of the current leader has arrived.
func (p *Publishing) HearsLeader() bool {
	p.beaconMu.Lock() // the first beacon counts only after it has disconnected early subscribers
	defer p.beaconMu.Unlock()
	return p.received.Known()
}

// Active reports whether the node publishes, as only the leader does. It is for tests.
func (p *Publishing) Active() bool { return p.current.Load() != nil }

// Interrupted reports whether the node publishes, but its broker does not accept the events.
func (p *Publishing) Interrupted() bool {
	current := p.current.Load()
	return current != nil && current.Interrupted()
}

// unheardTime is how long a leader may miss its own beacons, of which it sends one a second.
const unheardTime = 5 * protocol.BeaconPeriod

// Unheard reports whether this node publishes events, but its other connection does not receive its beacons. Then nobody may
// receive the events.
func (p *Publishing) Unheard() bool {
	heard := p.heard.Load()
	return p.Active() && heard != nil && time.Since(*heard) > unheardTime
}

// receiveBeacon handles beacons and messages about progress. It records which events have reached all
// nodes, and acknowledges those that have reached this node's broker. The beacon proves that: it travels
// the same way as the events, and after them.
func (p *Publishing) receiveBeacon(m *natsgo.Msg) {
	b, err := protocol.DecodeBeacon(m)
	if err != nil {
		p.log.Warn("beacon", "error", err)
		return
	}
	cluster, ok := p.cluster.Cluster()
	if (!ok || cluster.ID != b.Cluster) && p.ledLater(b) && p.cluster.GivenUp(b.Cluster) {
		return
	}
	switch {
	case !ok:
		p.cluster.Foreign(b.Node)
		return
	case cluster.ID != b.Cluster:
		p.log.Error("another cluster uses the same subjects on these NATS servers: their events are mixed, and both may apply each request; move one of them to different subjects (--watch-root and --kv-root) or NATS servers; if one was abandoned after losing quorum, stop its nodes", "cluster", b.Cluster, "leader", b.Node)
		return
	}
	p.heard.Store(new(time.Now()))
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	p.began = began(b)
	p.Record.Note(datadir.Position{Cluster: b.Cluster, Term: b.Term, Revision: b.Safe})
	p.noteAnnounced(b.Published)
	routes, known := p.Routes(), p.received.Known()
	if !known {
		p.since.note(routes, time.Now())
	}
	if ack, ok := p.received.Beacon(b, routes); ok {
		p.send(ack)
	}
	if !known && p.received.Known() && b.Sent > p.before {
		p.broker.DisconnectSubscribers(p.completeSince(b)) // they may have missed events since the node started
	}
}

// completeSince returns the time since which this node's clients receive all events of the leader. That
// is when the broker's route to the leader's broker was made, or when the term began if that was later.
// Events of an earlier leader may have been lost with that leader.
func (p *Publishing) completeSince(b protocol.Beacon) time.Time {
	route, began := p.since.of(b.Node), began(b)
	if began.After(route) {
		return began
	}
	return route
}

// began returns when the leader began to publish in its term.
func began(b protocol.Beacon) time.Time {
	return time.Now().Add(-time.Duration(b.Age) * time.Millisecond)
}

// ledLater reports whether the leader of this node's cluster began after the one of b, or is not known.
func (p *Publishing) ledLater(b protocol.Beacon) bool {
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	return p.began.IsZero() || p.began.After(began(b))
}

func (p *Publishing) noteAnnounced(revision uint64) {
	for {
		known := p.announced.Load()
		if revision <= known || p.announced.CompareAndSwap(known, revision) {
			return
		}
	}
}

func (p *Publishing) send(k protocol.Ack) {
	k.Bundles = p.broker.Server != nil
	data, err := json.Marshal(k)
	if err != nil {
		p.log.Error("acknowledgement", "error", err)
		return
	}
	// Publish may fail while the node is disconnected from its broker. The node acknowledges the
	// next beacon, too.
	_ = p.broker.Publisher.Publish(p.options.Subjects.Ack(), data)
}

// receiveAck records which events another node has received.
func (p *Publishing) receiveAck(m *natsgo.Msg) {
	k, err := protocol.DecodeAck(m)
	if err != nil {
		p.log.Warn("acknowledgement", "error", err)
		return
	}
	cluster, ok := p.cluster.Cluster()
	if !ok || cluster.ID != k.Cluster {
		return
	}
	if current := p.current.Load(); current != nil {
		current.Acknowledge(k)
		return
	}
	p.others.Ack(k, time.Now())
	if revision, ok := p.others.ReceivedByAll(k.Term); ok {
		p.Record.Note(datadir.Position{Cluster: cluster.ID, Term: k.Term, Revision: revision})
	}
}

// receiveReset records that the leader has announced a loss.
func (p *Publishing) receiveReset(m *natsgo.Msg) {
	r, err := protocol.DecodeReset(m)
	if err != nil {
		p.log.Warn("reset", "error", err)
		return
	}
	if cluster, ok := p.cluster.Cluster(); ok && cluster.ID == r.Cluster {
		p.received.Reset(r.Range)
	}
}
