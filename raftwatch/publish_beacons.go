package raftwatch

import (
	"encoding/json"
	"fmt"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// position is how far the leaders have published, as far as this node knows. If this node becomes
// leader it continues there.
type position struct {
	mu    sync.Mutex
	term  uint64 // 0 if nothing is known
	value uint64
}

// update stores what a leader has announced. It ignores leaders of earlier terms, which may not
// have noticed that their term is over.
func (p *position) update(term, revision uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if term >= p.term {
		p.term, p.value = term, max(p.value, revision)
	}
}

// get returns the revision, or nil if it is unknown.
func (p *position) get() *uint64 {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.term == 0 {
		return nil
	}
	return new(p.value)
}

// listen subscribes to the messages between nodes. The handlers run in goroutines of the
// connection.
func (p *publishing) listen() error {
	subjects := p.o.Subjects
	for subject, receive := range map[string]nats.MsgHandler{
		subjects.Beacon():   p.receiveBeacon,
		subjects.Progress(): p.receiveBeacon,
		subjects.Ack():      p.receiveAck,
		subjects.Reset():    p.receiveReset,
	} {
		if _, err := p.service.Subscribe(subject, receive); err != nil {
			return fmt.Errorf("raftwatch: subscribe to %s: %w", subject, err)
		}
	}
	return nil
}

// receiveBeacon handles beacons and messages about progress. It stores how far the leader has
// published, and acknowledges the events that this node has received.
func (p *publishing) receiveBeacon(m *nats.Msg) {
	b, err := protocol.DecodeBeacon(m)
	if err != nil {
		p.logger.Warn("malformed beacon", "error", err)
		return
	}
	if b.Cluster != p.o.Cluster {
		p.logger.Error("another cluster uses the same subjects on these NATS servers, so their events are mixed; use different PublishOptions.Subjects for one of the clusters", "cluster", b.Cluster, "leader", b.Node)
		return
	}
	p.machine.published.update(b.Term, b.Safe)
	p.setMembers()
	ack, ok := p.received.Beacon(b, nil)
	if !ok {
		return
	}
	data, err := json.Marshal(ack)
	if err != nil {
		p.logger.Error("cannot acknowledge a beacon", "error", err)
		return
	}
	// This fails while there is no connection. The node will acknowledge the next beacon.
	_ = p.publisher.Publish(p.o.Subjects.Ack(), data)
}

// receiveAck stores what another node has received.
func (p *publishing) receiveAck(m *nats.Msg) {
	ack, err := protocol.DecodeAck(m)
	if err != nil {
		p.logger.Warn("malformed acknowledgement", "error", err)
		return
	}
	if ack.Cluster != p.o.Cluster {
		return
	}
	if current := p.current.Load(); current != nil {
		current.Acknowledge(ack)
		return
	}
	p.acks.Ack(ack, time.Now())
	if revision, ok := p.acks.ReceivedByAll(ack.Term); ok {
		p.machine.published.update(ack.Term, revision)
	}
}

// receiveReset stores that a loss was announced.
func (p *publishing) receiveReset(m *nats.Msg) {
	r, err := protocol.DecodeReset(m)
	if err != nil {
		p.logger.Warn("malformed reset", "error", err)
		return
	}
	if r.Cluster == p.o.Cluster {
		p.received.Reset(r.Range)
	}
}

// setMembers stores which nodes belong to the cluster.
func (p *publishing) setMembers() {
	var ids []string
	for _, server := range p.raft.GetConfiguration().Configuration().Servers {
		ids = append(ids, string(server.ID))
	}
	p.acks.SetMembers(ids)
}
