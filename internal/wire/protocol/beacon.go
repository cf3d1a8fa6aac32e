package protocol

import (
	"encoding/json"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/jsonerr"
)

// The leader publishes a beacon every BeaconPeriod, and after BeaconEvents events without a beacon.
const (
	BeaconPeriod = time.Second
	BeaconEvents = 4096
)

// Range is a range of revisions, both ends included.
type Range struct {
	From uint64 `json:"from"`
	To   uint64 `json:"to"`
}

// Beacon is the JSON message that the leader publishes periodically on _watch.beacon. It reports
// the published revision, so that subscribers can detect lost events.
//
// Beacons and events are sent on the same connection. A beacon comes after the events that it
// reports as published, and the first beacon on a connection comes before the events on it. If the
// publisher lost its connection while a beacon was in flight, that beacon may arrive after later
// ones.
type Beacon struct {
	Cluster string `json:"cluster"` // ID of the cluster
	Term    uint64 `json:"term"`    // Raft term of the leader; ignore a beacon with a lower term than one received before
	Node    string `json:"node"`    // ID of the leader
	Age     uint64 `json:"age"`     // milliseconds since the leader began to publish in this term, rounded down
	Seq     uint64 `json:"seq"`     // number of the beacon; it grows within a term, by more than 1 after a lost connection
	// After is the Seq of the previous beacon, 0 if this one is the first of its term. A
	// subscriber that has received the previous beacon, or a later one, has missed no beacon in
	// between.
	After     uint64 `json:"after"`
	Published uint64 `json:"published"` // every event up to this revision was published before this beacon
	// Safe is the revision up to which every event has reached the NATS servers of all running
	// nodes that have acknowledged a beacon within the last 3 s.
	Safe   uint64 `json:"safe"`
	Resets uint64 `json:"resets"`          // number of resets that were published in this term
	Reset  *Range `json:"reset,omitempty"` // range of the last of these resets
	// Bundles is true if the leader also publishes the events in bundles; see [Subjects.Bundles].
	Bundles bool `json:"bundles,omitempty"`
	// Period, if not 0, is the interval in milliseconds at which the leader repeats a beacon on
	// [Subjects.SlowBeacon]. It also repeats each beacon that starts a connection, or in which
	// Resets or Bundles has changed. After and Changed then refer to the previous beacon on that
	// subject.
	Period uint64 `json:"period,omitempty"`
	// Changed summarizes the keys that have changed since the previous beacon. It is nil if
	// Published has not grown, or if the leader does not know all changes.
	Changed *Summary `json:"changed,omitempty"`

	// Behind is how many milliseconds events take from the leader's ring to its NATS server. It is 0
	// unless that is about a second or more.
	Behind uint64 `json:"behind,omitempty"`

	// Sent and Routes limit what a subscriber may have missed; see BeaconTracker in package
	// publisher. The leader publishes every event above Sent, possibly for the second time, after
	// it has learned of the routes in Routes.
	Sent uint64 `json:"sent"`
	// Routes maps the ID of a node to the number of its route to the leader's NATS server, as the
	// node reported it last in [Ack.Routes].
	Routes map[string]uint64 `json:"routes,omitempty"`
}

// Summary describes the keys that changed above After, up to the published revision of its beacon.
// It can show that no key of a pattern is among them, but not that one is.
type Summary struct {
	After uint64 `json:"after"`
	Bits  []byte `json:"bits,omitempty"` // hashes of the keys' prefixes, as docs/internals/client-protocol.md describes; empty for no keys
}

// DecodeBeacon decodes a message on [Subjects.Beacon] or [Subjects.SlowBeacon].
func DecodeBeacon(m *nats.Msg) (Beacon, error) {
	var b Beacon
	if err := json.Unmarshal(m.Data, &b); err != nil {
		return Beacon{}, fmt.Errorf("nats: message on %q is not a beacon: %w", m.Subject, jsonerr.Plain(err))
	}
	return b, nil
}

// Reset is the JSON message that the leader publishes on _watch.reset: changes with revisions in
// the range may not have been published. Subscribers have to read the keys that they watch
// again.
type Reset struct {
	Cluster string `json:"cluster"`
	Term    uint64 `json:"term"`
	Range
}

// DecodeReset decodes a message on the subject [Subjects.Reset].
func DecodeReset(m *nats.Msg) (Reset, error) {
	var r Reset
	if err := json.Unmarshal(m.Data, &r); err != nil {
		return Reset{}, fmt.Errorf("nats: message on %q is not a reset: %w", m.Subject, jsonerr.Plain(err))
	}
	if r.From == 0 || r.From > r.To {
		return Reset{}, fmt.Errorf("nats: message on %q is not a reset: its range is %d..%d", m.Subject, r.From, r.To)
	}
	return r, nil
}

// Ack is the JSON message on _watch.ack with which a node acknowledges a beacon. A node that has
// not received a beacon since it started also sends one to report its routes, with Term and Seq set
// to 0.
type Ack struct {
	Cluster string `json:"cluster"`
	Term    uint64 `json:"term"` // of the beacon
	Node    string `json:"node"` // ID of the node that sends the acknowledgement
	Seq     uint64 `json:"seq"`  // of the beacon
	// Received is the revision up to which the node's NATS server has every event, except those in
	// Lost. It is 0 if the node does not know that yet.
	Received uint64 `json:"received"`
	Lost     *Range `json:"lost,omitempty"` // events that may not have reached the node's NATS server, until a reset covers them
	// Proven is true if the beacon arrived over the route that it names for this node. With an
	// external NATS server, whose routes are unknown, Proven is always true.
	Proven bool `json:"proven,omitempty"`
	// Routes maps the ID of each other node to the number of the route between the two nodes' NATS
	// servers. A route that is re-established gets a new number. With an external NATS server there
	// are none.
	Routes map[string]uint64 `json:"routes,omitempty"`
	// Bundles is true if the node's NATS server applies the permissions for events to their
	// bundles.
	Bundles bool `json:"bundles,omitempty"`
}

// DecodeAck decodes a message on the subject [Subjects.Ack].
func DecodeAck(m *nats.Msg) (Ack, error) {
	var a Ack
	if err := json.Unmarshal(m.Data, &a); err != nil {
		return Ack{}, fmt.Errorf("nats: message on %q is not an acknowledgement: %w", m.Subject, jsonerr.Plain(err))
	}
	if a.Node == "" {
		return Ack{}, fmt.Errorf("nats: message on %q is not an acknowledgement: it names no node", m.Subject)
	}
	if l := a.Lost; l != nil && (l.From == 0 || l.From > l.To) {
		return Ack{}, fmt.Errorf("nats: message on %q is not an acknowledgement: its lost range is %d..%d", m.Subject, l.From, l.To)
	}
	return a, nil
}
