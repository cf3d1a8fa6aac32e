package publisher

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// MemberOptions configures [Member.Start]. All fields are required. The functions run on the
// goroutines of Receive's subscriptions, and must not block for long.
type MemberOptions struct {
	// Receive subscribes to the messages between nodes. Send publishes this node's, and is created
	// with [ConnOptions].
	Receive, Send *nats.Conn
	// Embedded is set if both are connected to a NATS server of the node's own. Only such a server
	// applies the permissions for events to their bundles.
	Embedded bool
	Subjects protocol.Subjects
	Logger   *slog.Logger

	// Cluster returns the ID of the node's cluster, or "" while it has none.
	Cluster func() string
	// Beacon is called for each beacon and progress message of that cluster. It must pass them to
	// [Member.Acknowledge].
	Beacon func(protocol.Beacon)
	// Foreign is called for all others, with the result of Cluster.
	Foreign func(b protocol.Beacon, own string)
	// Safe is called with a revision up to which the events of a term have reached all running
	// nodes. The next leader continues from there. Calls can be concurrent and out of order.
	Safe func(term, revision uint64)
}

// Member connects a node's trackers and its [Publisher] to the beacons, acknowledgements and resets
// of its cluster. Every node runs one, leader or not.
type Member struct {
	// Acks tracks what the other nodes have received. The node tells it who they are.
	Acks *AckTracker

	node     string
	o        MemberOptions
	received *BeaconTracker
	current  atomic.Pointer[Publisher]
}

// NewMember returns the Member of the node with the given ID. Until [Member.Start], only Acks and
// [Member.Publisher] may be used.
func NewMember(node string) *Member { return &Member{Acks: NewAckTracker(node), node: node} }

// Start subscribes to the messages between nodes. The subscriptions end with their connection.
func (m *Member) Start(o MemberOptions) error {
	m.o, m.received = o, NewBeaconTracker(m.node, o.Embedded)
	for _, subject := range []string{o.Subjects.Beacon(), o.Subjects.Progress(), o.Subjects.Ack(), o.Subjects.Reset()} {
		if _, err := o.Receive.Subscribe(subject, m.Receive); err != nil {
			return fmt.Errorf("subscribe to %s: %w", subject, err)
		}
	}
	return nil
}

// Receive handles a message of those subscriptions.
func (m *Member) Receive(msg *nats.Msg) {
	var err error
	switch own := m.o.Cluster(); msg.Subject {
	case m.o.Subjects.Ack():
		err = m.receiveAck(msg, own)
	case m.o.Subjects.Reset():
		err = m.receiveReset(msg, own)
	default:
		err = m.receiveBeacon(msg, own)
	}
	if err != nil {
		m.o.Logger.Warn("ignored a malformed message between nodes", "subject", msg.Subject, "error", err)
	}
}

func (m *Member) receiveBeacon(msg *nats.Msg, own string) error {
	b, err := protocol.DecodeBeacon(msg)
	switch {
	case err != nil:
	case own == "" || b.Cluster != own:
		m.o.Foreign(b, own)
	default:
		m.o.Beacon(b)
	}
	return err
}

// receiveAck records which events another node has received. A follower keeps track too, so that it
// need not wait for the leader's next beacon to learn what is safe.
func (m *Member) receiveAck(msg *nats.Msg, own string) error {
	k, err := protocol.DecodeAck(msg)
	if err != nil || own == "" || k.Cluster != own {
		return err
	}
	if p := m.Publisher(); p != nil {
		p.Acknowledge(k)
		return nil
	}
	m.Acks.Ack(k, time.Now())
	if revision, ok := m.Acks.ReceivedByAll(k.Term); ok {
		m.o.Safe(k.Term, revision)
	}
	return nil
}

// receiveReset records that the leader has announced a loss.
func (m *Member) receiveReset(msg *nats.Msg, own string) error {
	r, err := protocol.DecodeReset(msg)
	if err == nil && own != "" && r.Cluster == own {
		m.received.Reset(r.Range)
	}
	return err
}

// Acknowledge records which events have reached all nodes according to a beacon, and acknowledges
// those that have reached this node's NATS server. The beacon is the proof, because it follows the
// events along the same path. For routes, see [BeaconTracker.Beacon].
func (m *Member) Acknowledge(b protocol.Beacon, routes map[string]uint64) {
	m.o.Safe(b.Term, b.Safe)
	if k, ok := m.received.Beacon(b, routes); ok {
		m.Send(k)
	}
}

// Send publishes an acknowledgement.
func (m *Member) Send(k protocol.Ack) {
	k.Bundles = m.o.Embedded
	data, _ := json.Marshal(k) // fails only for other types
	// This fails while the node is disconnected. The next beacon's acknowledgement makes up for it.
	_ = m.o.Send.Publish(m.o.Subjects.Ack(), data)
}

// HearsLeader is [BeaconTracker.Known].
func (m *Member) HearsLeader() bool { return m.received.Known() }

// Lead returns the publisher for a term in which this node is the leader, and passes it the
// acknowledgements until [Member.StepDown]. It sets Conn, Subjects, Cluster, Node, Acks and Safe in
// o.
func (m *Member) Lead(o Options) (*Publisher, error) {
	o.Conn, o.Subjects, o.Cluster, o.Node, o.Acks = m.o.Send, m.o.Subjects, m.o.Cluster(), m.node, m.Acks
	o.Safe = func(revision uint64) { m.o.Safe(o.Term, revision) }
	p, err := New(o)
	if err == nil {
		m.current.Store(p)
	}
	return p, err
}

// StepDown must be called when the term ends. From then on, acknowledgements are kept for the next
// leader.
func (m *Member) StepDown() { m.current.Store(nil) }

// Publisher returns the publisher of the current term, or nil on a follower.
func (m *Member) Publisher() *Publisher { return m.current.Load() }
