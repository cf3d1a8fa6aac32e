package protocol

import (
	"encoding/json"
	"fmt"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/jsonerr"
)

// Ack is the JSON message on _watch.ack with which a node acknowledges a beacon. A node that has received no
// beacon since its start also sends one to report its routes: then Term and Seq are 0.
type Ack struct {
	Cluster string `json:"cluster"`
	Term    uint64 `json:"term"` // of the beacon
	Node    string `json:"node"` // ID of the node that sends the acknowledgement
	Seq     uint64 `json:"seq"`  // of the beacon
	// Received is the revision up to which the node's NATS server has every event, except those in Lost. It
	// is 0 if the node does not know that yet.
	Received uint64 `json:"received"`
	Lost     *Range `json:"lost,omitempty"` // events that may not have reached the node's NATS server, until a reset covers them
	// Proven is true if the beacon arrived over the route that it names for this node. With an external NATS
	// server, whose routes are unknown, Proven is always true.
	Proven bool `json:"proven,omitempty"`
	// Routes maps the ID of each other node to the number of the route between the two nodes' NATS servers. A
	// route that is re-established gets a new number. With an external NATS server there are none.
	Routes map[string]uint64 `json:"routes,omitempty"`
	// Bundles is true if the node's NATS server applies the permissions for events to their bundles.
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
