package publisher

import (
	"context"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/nats/protocol"
)

// Safe returns the revision up to which every event has reached the NATS servers of all nodes. Nodes that
// have stopped, or sent no acknowledgement within [AckPatience], are not considered. The revision never
// decreases.
func (p *Publisher) Safe() uint64 { return p.safe.Load() }

// Acknowledge processes the acknowledgement of any node, including this one. The caller must have checked
// that it comes from the same cluster. Acknowledge does not wait for the NATS server, and may be called
// before and after Run.
func (p *Publisher) Acknowledge(k protocol.Ack) {
	lost, news := p.o.Acks.receive(k, p.confirmed.Load(), time.Now())
	p.signalProgress()
	if news {
		signal(p.urgent)
	}
	if lost != nil {
		select {
		case p.resetRequests <- *lost:
		default: // the node reports the loss again with its next acknowledgement
		}
	}
	p.updateSafe()
}

// updateSafe computes the safe revision and reports it if it has grown.
func (p *Publisher) updateSafe() {
	p.safeMu.Lock()
	defer p.safeMu.Unlock()
	safe := p.o.Acks.safeRevision(p.confirmed.Load(), time.Now())
	if safe <= p.safe.Load() {
		return
	}
	p.safe.Store(safe)
	p.signalProgress()
	if p.o.Safe != nil {
		p.o.Safe(safe)
	}
}

// publishBeacon makes and publishes a beacon. First marks the first beacon of a session, which
// is published before the session's events.
func (p *Publisher) publishBeacon(first bool) error {
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	p.lastSeq++ // a failed attempt uses up its number, because the beacon may have been sent
	b := p.beacon(p.lastSeq)
	if first {
		b.After, b.Sent = p.confirmedSeq.Load(), b.Published // this session publishes everything after these again
	}
	if err := p.publishJSON(p.o.Subjects.Beacon(), b); err != nil {
		return err
	}
	p.sentSeq.Store(b.Seq)
	return nil
}

// publishProgress tells the other nodes how far the events have been published since the last beacon.
func (p *Publisher) publishProgress() error {
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	return p.publishJSON(p.o.Subjects.Progress(), p.beacon(p.sentSeq.Load()))
}

// beacon returns a beacon with a number. The caller holds beaconMu.
func (p *Publisher) beacon(seq uint64) protocol.Beacon {
	p.updateSafe() // a node may have exceeded AckPatience since the last call
	b := protocol.Beacon{Cluster: p.o.Cluster, Term: p.o.Term, Node: p.o.Node, Age: uint64(time.Since(p.began).Milliseconds()), Seq: seq, After: p.sentSeq.Load()}
	b.Routes = p.o.Acks.knownRoutes() // must be read before sent: see protocol.Beacon.Sent
	b.Sent = p.sent.Load()
	b.Published, b.Safe = p.confirmed.Load(), p.safe.Load()
	resets := p.resets.Load() // must be read after confirmed: Published may cover events that a reset has announced as lost
	b.Resets, b.Reset = resets.count, resets.last
	b.Bundles = p.bundling()
	return b
}

// Drain waits until everything up to revision is safe and all nodes have learned that from a last beacon.
// Then the next leader does not publish these events again. A node that does not respond delays Drain by at
// most [AckPatience].
//
// Call it while Run runs, with a context that has a deadline. The error is the cause of ctx or an error of
// the connection.
func (p *Publisher) Drain(ctx context.Context, revision uint64) error {
	if err := p.WaitConfirmed(ctx, revision); err != nil {
		return err
	}
	if p.Safe() < revision { // the other nodes acknowledge only what a beacon has called published
		if err := p.publishBeacon(false); err != nil {
			return fmt.Errorf("nats: beacon before the last one: %w", err)
		}
		if err := p.wait(ctx, func() bool { p.updateSafe(); return p.Safe() >= revision }); err != nil {
			return err
		}
	}
	if err := p.publishBeacon(false); err != nil {
		return fmt.Errorf("nats: last beacon: %w", err)
	}
	if err := p.o.Conn.FlushWithContext(ctx); err != nil {
		return err
	}
	last := p.sentSeq.Load()
	return p.wait(ctx, func() bool { return p.o.Acks.acknowledged(last, time.Now()) })
}
