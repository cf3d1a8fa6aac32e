package main

import (
	"strings"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
	"github.com/watchcast/watchcast/sim/kernel"
)

// auditPublisher checks "Beacons" in docs/internals/client-protocol.md: whatever a beacon reports as published, the
// leader has published or covered with a reset. Clients repair so much that they would hide a
// violation. It subscribes at the node's own NATS server, so that no route can lose anything.
func auditPublisher(n *node.Node) {
	for ; !kernel.Self().Exited(); time.Sleep(time.Second) {
		messages := make(chan *natsgo.Msg, 8192)
		conn, err := natsgo.Connect(natsURL(kernel.Self().Host), natsgo.NoReconnect(),
			natsgo.IgnoreDiscoveredServers(), // a starting node may name its peers, and then turn the client away
			natsgo.ClosedHandler(func(*natsgo.Conn) { messages <- nil }))
		if err != nil {
			continue
		}
		for _, subject := range []string{"watch." + checked, "_watch.reset", "_watch.beacon"} {
			conn.ChanSubscribe(subject, messages) // it fails only if the connection has closed
		}
		a := audit{leader: n.ID()}
		for m := <-messages; m != nil; m = <-messages {
			check(n.ID()+"'s publisher", a.handle(m))
		}
	}
}

// audit follows each term of one leader from its first beacon.
type audit struct {
	leader string
	term   uint64
	stream *history.Stream // nil outside such a term
}

func (a *audit) handle(m *natsgo.Msg) error {
	var next *history.Change
	if a.stream != nil {
		next = a.stream.Missing()
	}
	switch {
	case m.Subject == "_watch.beacon":
		b := must(protocol.DecodeBeacon(m))
		if b.Term > a.term {
			a.term, a.stream = b.Term, nil
			if b.Node == a.leader && b.After == 0 {
				a.stream = applied.Stream(checked, b.Published)
			}
		} else if b.Term == a.term && next != nil && next.Revision <= b.Published {
			return history.Complete.Errorf("a beacon reports revision %d as published, without an event or a reset for %v", b.Published, next)
		}
	case next == nil:
	case strings.HasPrefix(m.Subject, "watch."):
		if e := must(protocol.Subjects{}.DecodeEvent(m)); e.Revision == next.Revision && e.Key == next.Key { // otherwise a duplicate
			return a.stream.Receive(e)
		}
	default:
		if lost := must(protocol.DecodeReset(m)); lost.From <= next.Revision && next.Revision <= lost.To {
			a.stream.Restart(lost.To)
		}
	}
	return nil
}
