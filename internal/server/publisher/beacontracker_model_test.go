package publisher

import (
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestBeaconTrackerModel checks that every event up to the revision that a node reports as received
// has reached its NATS server, or was reported as lost by the node or by a reset.
func TestBeaconTrackerModel(t *testing.T) {
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		sim := newSimulation()
		sim.elect(sim.leaders[0])
		for _, c := range sim.leaders {
			sim.makeRoute(c)
		}
		for range rapid.IntRange(50, 400).Draw(t, "steps") {
			sim.draw(t)
			if r := sim.missing(0, sim.last.Received, sim.last.Lost); r != 0 {
				t.Fatalf("acknowledged up to %d except for %v, but event %d has not arrived; resets: %v", sim.last.Received, sim.last.Lost, r, sim.covered)
			}
		}
	})
}

// packet is a message in flight. Exactly one field is set.
type packet struct {
	revision uint64 // revision of an event
	beacon   *protocol.Beacon
	reset    *protocol.Range
	ping     *mark
	ack      *protocol.Ack
	interest bool // the other NATS server subscribes to events
}

// mark is what the answer to a ping will confirm: the last event and the last beacon before it.
type mark struct{ revision, seq uint64 }

// route connects the NATS server of a possible leader with the NATS server of the third node.
type route struct {
	id                uint64 // number that the third NATS server has given the route; 0 if there is none
	interested        bool   // the leader's NATS server knows which events to send
	toThird, toLeader []packet
}

// leader is a node that leads or may lead later.
type leader struct {
	name      string
	acks      *AckTracker
	knownSafe uint64 // highest safe revision that the node knows from a beacon or an acknowledgement

	leads                   bool
	term, from              uint64 // current term, and the revision after which it began
	first                   bool   // the first beacon of the session was not published yet
	next, batch, sent       uint64 // revisions: last event published, last one to publish now, highest ever passed to the connection
	confirmed, confirmedSeq uint64
	safe                    uint64
	// lastAck is when the third node's last acknowledgement in this term came. It begins with
	// the start of the term, if the node seemed to run then.
	lastAck          time.Time
	lastSeq, sentSeq uint64
	draft            *protocol.Beacon // beacon for which only the routes were read so far
	conn, old        []packet         // to the NATS server, on the current connection and on lost ones
	pongs            []packet         // from the NATS server
	route            route
}

// simulation is the cluster of TestBeaconTrackerModel. Two nodes can be the leader, and each has a
// NATS server and a publisher. A third node's server has a route to both, and that node's
// BeaconTracker is under test. Each connection is a queue of packets, which can be delivered one by
// one, truncated or lost.
type simulation struct {
	now       time.Time
	committed uint64
	term      uint64
	lastRoute uint64
	leaders   []*leader

	beacons  *BeaconTracker
	toNode   []packet         // from the third NATS server to its node
	progress []packet         // the same for progress, which has its own subscription
	arrived  map[uint64]bool  // events that the third NATS server has received since its node started
	covered  []protocol.Range // resets that it has received
	floor    uint64           // first revision that the third node has called received
	tracking bool
	last     protocol.Ack // last acknowledgement of the third node
}

func newSimulation() *simulation {
	sim := &simulation{now: time.Unix(1, 0)}
	for _, name := range []string{"a", "b"} {
		c := &leader{name: name, acks: NewAckTracker(name)}
		c.acks.SetMembers([]string{"a", "b", "c"})
		sim.leaders = append(sim.leaders, c)
	}
	sim.start()
	return sim
}

// start starts the third node, perhaps again.
func (sim *simulation) start() {
	sim.beacons = NewBeaconTracker("c", true)
	sim.progress = nil
	sim.toNode, sim.arrived, sim.covered, sim.floor, sim.tracking, sim.last = nil, make(map[uint64]bool), nil, 0, false, protocol.Ack{}
}

// elect makes c the leader. Its term begins after the safe revision that it knows.
func (sim *simulation) elect(c *leader) {
	for _, other := range sim.leaders {
		other.leads = false
	}
	sim.term++
	from := c.knownSafe
	*c = leader{
		name: c.name, acks: c.acks, knownSafe: c.knownSafe, route: c.route, old: append(c.old, c.conn...),
		leads: true, term: sim.term, from: from, first: true, next: from, batch: from, sent: from, confirmed: from,
	}
	c.acks.beginTerm(c.term, from, sim.now)
	if !c.acks.members["c"].stopped {
		c.lastAck = sim.now
	}
}

// publish does the next step of the publisher: the first beacon of a session, or an event.
func (c *leader) publish() {
	switch {
	case c.first:
		c.first = false
		c.beginBeacon()
		c.sendBeacon(true)
	case c.next < c.batch:
		c.next++
		c.conn = append(c.conn, packet{revision: c.next})
	}
}

// beginBeacon and sendBeacon make a beacon in two steps, because other things may happen while
// the publisher makes one.
func (c *leader) beginBeacon() { c.draft = &protocol.Beacon{Routes: c.acks.knownRoutes()} }

func (c *leader) sendBeacon(first bool) {
	c.lastSeq++
	b := c.finishBeacon(c.lastSeq)
	if first {
		b.After, b.Sent = c.confirmedSeq, c.confirmed
	}
	c.sentSeq = b.Seq
}

// sendProgress repeats the last beacon with newer revisions.
func (c *leader) sendProgress() { c.finishBeacon(c.sentSeq) }

func (c *leader) finishBeacon(seq uint64) *protocol.Beacon {
	b := c.draft
	c.draft = nil
	b.Term, b.Node, b.Seq, b.After, b.Sent, b.Published = c.term, c.name, seq, c.sentSeq, c.sent, c.confirmed
	c.conn = append(c.conn, packet{beacon: b})
	return b
}

func (c *leader) receivePong(p packet) { c.confirmed, c.confirmedSeq = p.ping.revision, p.ping.seq }

// brokerReceives delivers a packet from the publisher of c to its NATS server. Live is false on a
// connection that was lost.
func (sim *simulation) brokerReceives(c *leader, p packet, live bool) {
	if p.ping != nil {
		if live {
			c.pongs = append(c.pongs, p)
		}
		return
	}
	if p.beacon != nil && p.beacon.Safe > 0 {
		c.knownSafe = max(c.knownSafe, p.beacon.Safe)
	}
	if c.route.id != 0 && c.route.interested {
		c.route.toThird = append(c.route.toThird, p)
	}
}

func (sim *simulation) cutRoute(c *leader) { c.route = route{} }

// makeRoute makes a route. The first packet on it is the third NATS server's interest in events.
func (sim *simulation) makeRoute(c *leader) {
	sim.lastRoute++
	c.route = route{id: sim.lastRoute, toLeader: []packet{{interest: true}}}
}

// thirdBrokerReceives delivers a packet from a leader's NATS server to the third one.
func (sim *simulation) thirdBrokerReceives(p packet) {
	switch {
	case p.revision != 0:
		sim.arrived[p.revision] = true
	case p.reset != nil:
		sim.covered = append(sim.covered, *p.reset)
		sim.toNode = append(sim.toNode, p)
	case p.beacon.Seq == p.beacon.After:
		sim.progress = append(sim.progress, p)
	default:
		sim.toNode = append(sim.toNode, p)
	}
}

// thirdNodeReceives delivers a packet from the third NATS server to its node, which answers
// beacons.
func (sim *simulation) thirdNodeReceives(p packet) {
	if p.reset != nil {
		sim.beacons.Reset(*p.reset)
		return
	}
	routes := make(map[string]uint64)
	for _, c := range sim.leaders {
		if c.route.id != 0 {
			routes[c.name] = c.route.id
		}
	}
	ack, ok := sim.beacons.Beacon(*p.beacon, maps.Clone(routes))
	if !ok {
		return
	}
	if !sim.tracking && ack.Received > 0 {
		sim.tracking, sim.floor = true, ack.Received
	}
	sim.last = ack
	for _, c := range sim.leaders {
		if c.route.id != 0 {
			c.route.toLeader = append(c.route.toLeader, packet{ack: &ack})
		}
	}
}

// leaderReceives delivers a packet from the third NATS server to the NATS server and node of c.
func (sim *simulation) leaderReceives(c *leader, p packet) {
	if p.interest {
		c.route.interested = true
		return
	}
	lost, _ := c.acks.receive(*p.ack, c.confirmed, sim.now)
	if c.leads && p.ack.Term == c.term {
		c.lastAck = sim.now
	}
	if !c.leads {
		c.knownSafe = max(c.knownSafe, p.ack.Received) // see AckTracker.ReceivedByAll
	}
	if lost != nil && c.leads {
		c.conn = append(c.conn, packet{reset: lost})
	}
}

// missing returns the first event after revision after, and up to revision, that the third NATS
// server has not received and that was not reported as lost, neither in a reset nor in the range
// known. It returns 0 if there is none.
func (sim *simulation) missing(after, revision uint64, known *protocol.Range) uint64 {
	covered := sim.covered
	if known != nil {
		covered = append(slices.Clone(covered), *known)
	}
	for r := max(sim.floor, after) + 1; r <= revision; r++ {
		if !sim.arrived[r] && !slices.ContainsFunc(covered, func(c protocol.Range) bool { return c.From <= r && r <= c.To }) {
			return r
		}
	}
	return 0
}

// shift removes the first packet of a queue and returns it.
func shift(queue *[]packet) packet {
	p := (*queue)[0]
	*queue = (*queue)[1:]
	return p
}

// step is something that may happen in the simulation.
type step struct {
	name    string
	weight  int
	applies func(*leader) bool // whether the step is possible for a node; nil if it does not concern one
	do      func(t *rapid.T, c *leader)
}

// many delivers a random number of packets from a queue.
func many(t *rapid.T, queue *[]packet, do func(packet)) {
	for range rapid.IntRange(1, len(*queue)).Draw(t, "many") {
		do(shift(queue))
	}
}

// flow simulates normal operation for a while: changes are committed and published, and beacons
// are sent and acknowledged. It may stop at any stage.
func (sim *simulation) flow(t *rapid.T, c *leader) {
	sim.committed += rapid.Uint64Range(0, 3).Draw(t, "changes")
	stages := []func(){
		func() {
			for c.first || c.next < c.batch {
				c.publish()
			}
			c.batch = max(c.batch, sim.committed)
			c.sent = max(c.sent, c.batch)
			for c.next < c.batch {
				c.publish()
			}
			c.conn = append(c.conn, packet{ping: &mark{c.next, c.sentSeq}})
		},
		func() { drain(&c.conn, func(p packet) { sim.brokerReceives(c, p, true) }) },
		func() {
			if rapid.Bool().Draw(t, "pongs come") {
				drain(&c.pongs, c.receivePong)
			}
		},
		func() {
			c.beginBeacon()
			if rapid.Bool().Draw(t, "progress") {
				c.sendProgress()
			} else {
				c.sendBeacon(false)
			}
			sim.wantSafe(t, c)
		},
		func() { drain(&c.conn, func(p packet) { sim.brokerReceives(c, p, true) }) },
		func() { drain(&c.route.toThird, sim.thirdBrokerReceives) },
		func() { drain(&sim.toNode, sim.thirdNodeReceives); drain(&sim.progress, sim.thirdNodeReceives) },
		func() { drain(&c.route.toLeader, func(p packet) { sim.leaderReceives(c, p) }) },
	}
	if rapid.Bool().Draw(t, "part of the way") {
		stages = stages[:rapid.IntRange(1, len(stages)).Draw(t, "stages")]
	}
	for _, stage := range stages {
		stage()
	}
}

// drain delivers all packets in a queue.
func drain(queue *[]packet, do func(packet)) {
	for len(*queue) > 0 {
		do(shift(queue))
	}
}

// steps returns all steps with their weights.
func (sim *simulation) steps() []step {
	leads := func(c *leader) bool { return c.leads }
	idle := func(c *leader) bool { return c.leads && !c.first && c.next == c.batch }
	linked := func(c *leader) bool { return c.route.id != 0 }
	return []step{
		{"flow", 20, leads, sim.flow},
		{"commit", 4, nil, func(t *rapid.T, _ *leader) { sim.committed += rapid.Uint64Range(1, 3).Draw(t, "changes") }},
		{"batch", 3, idle, func(t *rapid.T, c *leader) {
			c.batch = max(c.batch, sim.committed)
			c.sent = max(c.sent, c.batch)
		}},
		{"publish", 6, func(c *leader) bool { return c.leads && (c.first || c.next < c.batch) }, func(t *rapid.T, c *leader) {
			for range rapid.IntRange(1, 4).Draw(t, "steps") {
				c.publish()
			}
		}},
		{"ping", 4, idle, func(t *rapid.T, c *leader) { c.conn = append(c.conn, packet{ping: &mark{c.next, c.sentSeq}}) }},
		{"begin a beacon", 4, func(c *leader) bool { return c.leads && !c.first && c.draft == nil }, func(t *rapid.T, c *leader) { c.beginBeacon() }},
		{"beacon", 6, func(c *leader) bool { return c.leads && c.draft != nil }, func(t *rapid.T, c *leader) {
			c.sendBeacon(false)
			sim.wantSafe(t, c)
		}},
		{"progress", 6, func(c *leader) bool { return c.leads && c.draft != nil }, func(t *rapid.T, c *leader) {
			c.sendProgress()
			sim.wantSafe(t, c)
		}},
		{"the broker receives", 8, func(c *leader) bool { return len(c.conn) > 0 }, func(t *rapid.T, c *leader) {
			many(t, &c.conn, func(p packet) { sim.brokerReceives(c, p, true) })
		}},
		{"pong", 4, func(c *leader) bool { return c.leads && len(c.pongs) > 0 }, func(t *rapid.T, c *leader) { many(t, &c.pongs, c.receivePong) }},
		{"the broker receives delayed packets", 2, func(c *leader) bool { return len(c.old) > 0 }, func(t *rapid.T, c *leader) {
			many(t, &c.old, func(p packet) { sim.brokerReceives(c, p, false) })
		}},
		{
			"the third broker receives", 8, func(c *leader) bool { return len(c.route.toThird) > 0 },
			func(t *rapid.T, c *leader) { many(t, &c.route.toThird, sim.thirdBrokerReceives) },
		},
		{"the third node receives", 8, func(c *leader) bool { return len(sim.toNode) > 0 }, func(t *rapid.T, _ *leader) { many(t, &sim.toNode, sim.thirdNodeReceives) }},
		{"the third node receives progress", 8, func(c *leader) bool { return len(sim.progress) > 0 }, func(t *rapid.T, _ *leader) {
			many(t, &sim.progress, sim.thirdNodeReceives)
		}},
		{"the leader receives", 8, func(c *leader) bool { return len(c.route.toLeader) > 0 }, func(t *rapid.T, c *leader) {
			many(t, &c.route.toLeader, func(p packet) { sim.leaderReceives(c, p) })
		}},
		{"the publisher's connection breaks", 3, leads, func(t *rapid.T, c *leader) {
			c.old = append(c.old, c.conn[:rapid.IntRange(0, len(c.conn)).Draw(t, "left")]...)
			c.conn, c.pongs, c.first, c.draft = nil, nil, true, nil
			c.next, c.batch = c.confirmed, c.confirmed
		}},
		{"cut the route", 1, linked, func(t *rapid.T, c *leader) { sim.cutRoute(c) }},
		{"make a route", 3, func(c *leader) bool { return c.route.id == 0 }, func(t *rapid.T, c *leader) { sim.makeRoute(c) }},
		{"replace the route", 2, linked, func(t *rapid.T, c *leader) {
			sim.cutRoute(c)
			sim.makeRoute(c)
			if rapid.Bool().Draw(t, "at once") {
				sim.leaderReceives(c, shift(&c.route.toLeader))
			}
		}},
		{"elect", 2, func(*leader) bool { return true }, func(t *rapid.T, c *leader) {
			for _, other := range sim.leaders {
				if rapid.Bool().Draw(t, "knows the safe revision of "+other.name) {
					c.knownSafe = max(c.knownSafe, other.knownSafe)
				}
			}
			sim.elect(c)
		}},
		{"restart", 1, nil, func(t *rapid.T, _ *leader) {
			if rapid.IntRange(0, 4).Draw(t, "seldom") > 0 {
				return
			}
			for _, c := range sim.leaders {
				sim.cutRoute(c)
			}
			sim.start()
		}},
		{"the third node seems to have stopped", 1, leads, func(_ *rapid.T, c *leader) {
			c.acks.NodeStopped("c")
			c.lastAck = time.Time{}
		}},
		{"the other leader seems to have stopped", 1, leads, func(_ *rapid.T, c *leader) {
			for _, other := range sim.leaders {
				if other != c {
					c.acks.NodeStopped(other.name)
				}
			}
		}},
		{"time", 4, nil, func(t *rapid.T, _ *leader) {
			sim.now = sim.now.Add(time.Duration(rapid.IntRange(1, 2500).Draw(t, "ms")) * time.Millisecond)
		}},
	}
}

// draw does one random step that is possible.
func (sim *simulation) draw(t *rapid.T) {
	choices := make(map[string]func(*rapid.T))
	var names []string // each as often as its weight
	for _, s := range sim.steps() {
		for _, c := range sim.leaders {
			if s.applies == nil && c != sim.leaders[0] || s.applies != nil && !s.applies(c) {
				continue
			}
			name := c.name + ": " + s.name
			choices[name] = func(t *rapid.T) { s.do(t, c) }
			names = append(names, slices.Repeat([]string{name}, s.weight)...)
		}
	}
	choices[rapid.SampledFrom(names).Draw(t, "step")](t)
}

// wantSafe checks that everything that c has published and reports as safe has reached the third
// NATS server, provided that the third node has recently acknowledged a beacon.
func (sim *simulation) wantSafe(t *rapid.T, c *leader) {
	safe := c.acks.safeRevision(c.confirmed, sim.now)
	c.conn[len(c.conn)-1].beacon.Safe = safe
	grew := safe > c.safe
	c.safe = safe
	if !grew || sim.now.Sub(c.lastAck) > AckPatience || !sim.tracking || sim.last.Term != c.term {
		return
	}
	if r := sim.missing(c.from, safe, sim.last.Lost); r != 0 {
		t.Fatalf("revision %d is reported as safe, but event %d has not reached the third server", safe, r)
	}
}
