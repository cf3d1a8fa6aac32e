package publisher

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/natslink"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// MeetPatience is how long the first event of a term waits, at most, for beacons to reach all
	// running nodes. It is slightly longer than two NATS servers need to connect after they have
	// dialed each other simultaneously and closed each other's connection.
	MeetPatience = 1500 * time.Millisecond

	confirmTimeout   = 10 * time.Second // for the reply to a ping
	retryPause       = 50 * time.Millisecond
	pingPause        = 2 * time.Millisecond   // between two pings, because each ping flushes the connection's write buffer; delays no event; see TestPingsArePaced
	progressPeriod   = 100 * time.Millisecond // minimum time between progress messages to the other nodes
	publishBatch     = 256                    // maximum number of events per read from the ring
	maxResetRequests = 64
)

// Options configures a [Publisher]. Conn and Ring are required.
type Options struct {
	// Conn is a connection that only the publisher uses, created with [ConnOptions].
	Conn *nats.Conn
	// Ring holds the events to publish.
	Ring *fanout.Ring
	// Subjects are the roots that all nodes use. Default "watch" and "kv".
	Subjects protocol.Subjects
	// Cluster is the ID of the cluster, Term the Raft term, and Node the ID of the leader. They are
	// part of beacons and resets.
	Cluster string
	Term    uint64
	Node    string
	// After is the revision after which publishing begins. Earlier events count as published.
	After uint64
	// Lost, if not nil, is a range of revisions up to After that the previous leader may not
	// have published. The publisher announces it as a reset before the first event.
	Lost *protocol.Range
	// Beacons is the number of beacons that an earlier Publisher has sent in the same term
	// ([Publisher.Beacons]). The numbering continues after it, because subscribers ignore
	// numbers that they have seen. Default 0.
	Beacons uint64
	// Interest, if not nil, reports whether the NATS server of Conn knows of a subscription that
	// matches a subject. Events without one are skipped, because the NATS server would drop them.
	// Default: all events are published.
	Interest func(subject string) bool
	// Elsewhere, if not nil, receives a subject's messages at other NATS servers than that of Conn,
	// until ctx is done, and passes nil to handle whenever it loses the last of them. The publisher
	// then keeps a burst from queueing on the routes to those.
	// Default: it publishes as fast as its server accepts the events.
	Elsewhere func(ctx context.Context, subject string, handle nats.MsgHandler)
	// Bundles makes the publisher also publish the events in bundles, for watches of many keys; see
	// [protocol.Subjects.Bundles]. It needs Interest, and NATS servers that apply the permissions
	// for events to their bundles. It pauses while a node reports that its NATS server does not
	// ([protocol.Ack]).
	Bundles bool
	// SlowPeriod, if positive, makes the publisher repeat beacons at this interval for clients that
	// prefer fewer; see [protocol.Beacon.Period]. With [protocol.BeaconPeriod] or less it repeats
	// them all, which returns the clients of a previous leader to the ordinary beacons. Default:
	// none are repeated.
	SlowPeriod time.Duration
	// Acks is the node's AckTracker, in which this publisher begins a term. Default: one without
	// other nodes.
	Acks *AckTracker
	// Lives, if not nil, reports whether a node is running, from a source other than NATS, such as
	// Raft. The first event of the term waits until beacons have reached all running nodes, but at
	// most for [MeetPatience]. The function must not block. Default: the first event does not wait.
	Lives func(node string) bool
	// Safe, if not nil, is called each time the safe revision has grown ([Publisher.Safe]).
	// Calls are never concurrent. The function must not block.
	Safe func(revision uint64)
	// Logger gets a warning when publishing is interrupted or events may be lost, and a line
	// when publishing continues. Default: nothing is logged.
	Logger *slog.Logger
}

// ConnOptions returns the options that the connection of a [Publisher] needs. With them the
// connection
//
//   - reconnects without a limit;
//   - rejects messages while it is disconnected, because the client library would send buffered
//     ones out of order;
//   - abandons a NATS server within seconds if it accepts no data or does not reply to pings;
//   - closes itself when a write fails ([protocol.FailStop]).
//
// They also keep it from reconnecting while events are being published, so that no event overtakes
// those that must be republished. A later option that replaces the dialer leaves a narrow race in
// which one can.
//
// For a NATS server in the same process, add [protocol.InProcess].
func ConnOptions() []nats.Option {
	return []nats.Option{
		protocol.FailStop(),
		natslink.Wrap(),
		nats.ReconnectBufSize(-1),
		nats.MaxReconnects(-1),
		nats.IgnoreAuthErrorAbort(), // the server may accept the credentials again later
		nats.ReconnectWait(retryPause),
		nats.FlusherTimeout(5 * time.Second),
		nats.PingInterval(5 * time.Second),
	}
}

// Publisher publishes the events of a ring in order. One goroutine publishes, and another one sends
// pings: when the NATS server has replied to a ping, everything that was published before it on the
// same connection is confirmed.
//
// Each connection is one session. When the connection is lost, the next session starts after the
// last confirmed event.
type Publisher struct {
	o            Options
	epoch        string // of Options.Cluster
	link         *natslink.Link
	pingTimeout  time.Duration // confirmTimeout, except in tests
	beaconPeriod time.Duration // protocol.BeaconPeriod, except in tests
	waitTimeout  time.Duration // MeetPatience, except in tests
	echoTimeout  time.Duration // maxEchoWait, except in tests
	began        time.Time     // when publishing started in this term
	pace         pace
	changes      changeLog

	// Used only by publishEvents.
	nodesReached bool      // waitForNodes has finished
	waitingSince time.Time // when waitForNodes was first called in this term

	lost      *protocol.Range // Options.Lost until it is confirmed, then nil
	published atomic.Uint64   // revision up to which everything was passed to the connection in this session
	sent      atomic.Uint64   // highest revision that was ever passed to a connection, or is about to be
	confirmed atomic.Uint64   // revision up to which the NATS server has everything

	mu       sync.Mutex
	progress chan struct{} // closed and replaced when confirmed or safe grows, or when a node acknowledges a beacon

	safeMu sync.Mutex // held while safe is updated and reported
	safe   atomic.Uint64

	beaconMu     sync.Mutex      // held across building and publishing a beacon, so that beacons go out in sequence order
	lastSeq      uint64          // number of the last beacon that was built
	announced    uint64          // published revision in the last beacon that was passed to the connection
	lastSlow     protocol.Beacon // last beacon that was repeated on the slow subject
	backlog      backlog
	sentSeq      atomic.Uint64 // number of the last beacon that was passed to the connection
	confirmedSeq atomic.Uint64 // number of the last beacon that the NATS server has confirmed

	urgent        chan struct{}       // one slot: publish a beacon now, because its content has changed
	resetRequests chan protocol.Range // losses that nodes have reported

	resets      atomic.Pointer[resets]
	events      atomic.Uint64
	skipped     atomic.Uint64
	lastPing    atomic.Int64 // its round-trip time, in nanoseconds
	noSlow      atomic.Bool  // they lack the slow subject, so clients stay with the ordinary beacons
	interrupted atomic.Bool  // publishing has failed, and nothing was confirmed since
}

// resets counts the published resets. A beacon needs the count and the range that belongs to it,
// so both are replaced together.
type resets struct {
	count uint64
	last  *protocol.Range
}

// New returns a publisher that [Publisher.Run] starts. The error wraps [fanout.ErrBadOption].
func New(o Options) (*Publisher, error) {
	if o.Conn == nil || o.Ring == nil {
		return nil, fmt.Errorf("%w: a publisher needs a connection and a ring", fanout.ErrBadOption)
	}
	if err := o.Subjects.Check(); err != nil {
		return nil, err
	}
	if l := o.Lost; l != nil && (l.From == 0 || l.From > l.To || l.To > o.After) {
		return nil, fmt.Errorf("%w: PublisherOptions.Lost is %d..%d; use a range within 1..After, which is %d", fanout.ErrBadOption, l.From, l.To, o.After)
	}
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Acks == nil {
		o.Acks = NewAckTracker(o.Node)
	}
	p := &Publisher{
		o:             o,
		epoch:         protocol.Epoch(o.Cluster),
		link:          natslink.Of(o.Conn),
		began:         time.Now(),
		nodesReached:  o.Lives == nil,
		pingTimeout:   confirmTimeout,
		beaconPeriod:  protocol.BeaconPeriod,
		waitTimeout:   MeetPatience,
		echoTimeout:   maxEchoWait,
		lost:          o.Lost,
		progress:      make(chan struct{}),
		urgent:        make(chan struct{}, 1),
		resetRequests: make(chan protocol.Range, maxResetRequests),
	}
	p.resets.Store(new(resets))
	start := o.After
	if o.Lost != nil {
		start = o.Lost.From - 1
	}
	for _, revision := range []*atomic.Uint64{&p.confirmed, &p.published, &p.sent, &p.safe} {
		revision.Store(start)
	}
	p.changes.knownFrom.Store(o.After)
	p.lastSeq, p.announced = o.Beacons, start
	p.lastSlow = protocol.Beacon{Seq: o.Beacons, Published: start}
	p.sentSeq.Store(o.Beacons)
	p.confirmedSeq.Store(o.Beacons)
	o.Acks.beginTerm(o.Term, start, p.began)
	return p, nil
}

// Run publishes until ctx ends, and returns the cause of ctx. If the connection is closed
// permanently before that, Run returns an error that wraps [nats.ErrConnectionClosed]. It waits for
// the goroutines that it starts. Call it only once.
func (p *Publisher) Run(ctx context.Context) error {
	status := p.o.Conn.StatusChanged(nats.CONNECTED, nats.RECONNECTING, nats.CLOSED)
	defer p.o.Conn.RemoveStatusListener(status)
	for {
		// After a failed session, pause and retry even if the connection status does not change:
		// the server may reject every session.
		next := status
		if p.o.Conn.IsConnected() {
			err := p.session(ctx, status)
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if !p.interrupted.Swap(true) {
				p.o.Logger.Warn("publishing is interrupted", "error", err, "confirmed", p.Confirmed())
			}
			next = nil
		}
		if p.o.Conn.IsClosed() {
			return fmt.Errorf("nats: publishing has stopped: %w", errors.Join(nats.ErrConnectionClosed, p.o.Conn.LastError()))
		}
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-next:
		case <-time.After(retryPause):
		}
	}
}

var errDisconnected = errors.New("nats: the connection to the NATS server was lost")

// session publishes on one connection until that is lost or something fails.
func (p *Publisher) session(ctx context.Context, status <-chan nats.Status) error {
	ctx, end := context.WithCancelCause(ctx)
	defer end(nil)
	s := &session{
		p:          p,
		linkEpoch:  p.link.Epoch(),
		connection: p.o.Conn.Stats().Reconnects,
		begun:      make(chan struct{}),
		bundles:    make(map[string]*bundle),
		dirty:      make(chan struct{}, 1),
		beacons:    make(chan struct{}, 1),
	}
	p.published.Store(p.confirmed.Load())
	var wg sync.WaitGroup
	if p.o.Elsewhere != nil {
		s.window = newWindow(p.echoTimeout)
		wg.Go(func() { p.o.Elsewhere(ctx, p.o.Subjects.Progress(), s.window.receive) })
	}
	for _, run := range []func(context.Context) error{s.publishEvents, s.confirmEvents, s.publishBeacons} {
		wg.Go(func() { end(run(ctx)) })
	}
	for ctx.Err() == nil {
		select {
		case <-status: // the change may have happened in an earlier session
			if !s.alive() {
				end(errDisconnected)
			}
		case <-ctx.Done():
		}
	}
	wg.Wait()
	return context.Cause(ctx)
}

// confirm records that the NATS server has all events up to revision and all beacons up to seq.
func (p *Publisher) confirm(revision, seq uint64) {
	if p.interrupted.Swap(false) {
		p.o.Logger.Info("publishing resumed", "confirmed", revision)
	}
	p.confirmedSeq.Store(seq)
	if revision == p.confirmed.Load() {
		return // the ping only showed that the server is alive
	}
	p.lost = nil
	p.confirmed.Store(revision)
	p.signalProgress()
	p.updateSafe()
}

// Acknowledge processes the acknowledgement of any node, including this one. The caller must have
// checked that it comes from the same cluster. Acknowledge does not wait for the NATS server, and
// may be called before and after Run.
func (p *Publisher) Acknowledge(k protocol.Ack) {
	lost, changed := p.o.Acks.receive(k, p.confirmed.Load(), time.Now())
	p.signalProgress()
	if changed {
		timing.Wake(p.urgent)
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

// Drain waits until everything up to revision is safe and a final beacon has announced that to all
// nodes, so that the next leader does not republish these events. An unresponsive node delays Drain
// by at most [AckPatience].
//
// Call it while Run runs, with a context that has a deadline. The error is the cause of ctx or an
// error of the connection.
func (p *Publisher) Drain(ctx context.Context, revision uint64) error {
	if err := p.WaitConfirmed(ctx, revision); err != nil {
		return err
	}
	if p.Safe() < revision { // the other nodes acknowledge only what a beacon has reported as published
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

// publishBeacon builds and publishes a beacon. Set first for the first beacon of a session, which
// precedes the session's events.
func (p *Publisher) publishBeacon(first bool) error {
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	p.lastSeq++ // a failed attempt uses up its number, because the beacon may have been sent
	b := p.beacon(p.lastSeq)
	behind := p.backlog.age(time.Now(), b.Published, p.o.Ring.Revision())
	if took := time.Duration(p.lastPing.Load()); took > protocol.BeaconPeriod { // a client would take a steady delay here for a clock's drift
		behind = max(behind, took)
	}
	b.Behind = uint64(behind.Milliseconds())
	if first {
		b.After, b.Sent = p.confirmedSeq.Load(), b.Published // this session republishes everything after these
	}
	if first && b.Period > 0 || p.slowBeaconDue(b) {
		if err := p.publishSlowBeacon(b); err != nil {
			return err
		}
	}
	b.Changed = p.changes.summary(p.announced, b.Published)
	if err := p.publishJSON(p.o.Subjects.Beacon(), b); err != nil {
		return err
	}
	p.announced = b.Published
	p.sentSeq.Store(b.Seq)
	return nil
}

// slowBeaconDue reports whether a beacon has news for clients, or is the one closest to the end of
// the slow period. The caller holds beaconMu.
func (p *Publisher) slowBeaconDue(b protocol.Beacon) bool {
	last := p.lastSlow
	elapsed := time.Duration(b.Age-last.Age) * time.Millisecond
	return b.Period > 0 && (b.Resets != last.Resets || b.Bundles != last.Bundles ||
		p.o.SlowPeriod <= p.beaconPeriod || elapsed >= p.o.SlowPeriod-p.beaconPeriod/2)
}

// publishSlowBeacon repeats a beacon on the slow subject. The caller holds beaconMu.
func (p *Publisher) publishSlowBeacon(b protocol.Beacon) error {
	b.After, b.Routes = p.lastSlow.Seq, nil
	b.Changed = p.changes.summary(p.lastSlow.Published, b.Published)
	if err := p.publishJSON(p.o.Subjects.SlowBeacon(), b); err != nil {
		return err
	}
	p.lastSlow = b
	return nil
}

// beacon builds the beacon with the given number. The caller holds beaconMu.
func (p *Publisher) beacon(seq uint64) protocol.Beacon {
	p.updateSafe() // a node may have exceeded AckPatience since the last call
	b := protocol.Beacon{
		Cluster: p.o.Cluster,
		Term:    p.o.Term,
		Node:    p.o.Node,
		Age:     uint64(time.Since(p.began).Milliseconds()),
		Seq:     seq,
		After:   p.sentSeq.Load(),
	}
	b.Routes = p.o.Acks.knownRoutes() // must be read before sent: see protocol.Beacon.Sent
	b.Sent = p.sent.Load()
	b.Published, b.Safe = p.confirmed.Load(), p.safe.Load()
	resets := p.resets.Load() // must be read after confirmed: Published may cover events that a reset has announced as lost
	b.Resets, b.Reset = resets.count, resets.last
	b.Bundles = p.bundling()
	if p.o.SlowPeriod > 0 && !p.noSlow.Load() {
		b.Period = uint64(max(p.o.SlowPeriod, p.beaconPeriod).Milliseconds())
	}
	return b
}

func (p *Publisher) publishJSON(subject string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("nats: %s: %w", subject, err)
	}
	return p.o.Conn.Publish(subject, data)
}

// Confirmed returns the revision up to which the NATS server has everything.
func (p *Publisher) Confirmed() uint64 { return p.confirmed.Load() }

// Safe returns the revision up to which every event has reached the NATS servers of all nodes,
// ignoring those that have stopped or have sent no acknowledgement within [AckPatience]. The
// revision never decreases.
func (p *Publisher) Safe() uint64 { return p.safe.Load() }

// Beacons returns the number of the last beacon of the term.
func (p *Publisher) Beacons() uint64 {
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	return p.lastSeq
}

// Events returns the number of events published. Republished events count again.
func (p *Publisher) Events() uint64 { return p.events.Load() }

// Skipped returns the number of events that were not published because they had no subscriber
// ([Options.Interest]). Events that are skipped again after a reconnect count again.
func (p *Publisher) Skipped() uint64 { return p.skipped.Load() }

// Interrupted reports whether publishing has failed and has not succeeded since, because the NATS
// server does not respond or rejects the messages.
func (p *Publisher) Interrupted() bool { return p.interrupted.Load() }

// Resets returns how many resets were published.
func (p *Publisher) Resets() uint64 { return p.resets.Load().count }

// WaitConfirmed waits until the NATS server has everything up to revision. If ctx ends first, it
// returns the cause of ctx.
func (p *Publisher) WaitConfirmed(ctx context.Context, revision uint64) error {
	return p.wait(ctx, func() bool { return p.confirmed.Load() >= revision })
}

// wait waits until holds returns true. If ctx ends first, it returns the cause of ctx. It calls
// holds after each signalProgress and at intervals of retryPause.
func (p *Publisher) wait(ctx context.Context, holds func() bool) error {
	tick := time.NewTicker(retryPause)
	defer tick.Stop()
	for {
		p.mu.Lock()
		changed := p.progress
		p.mu.Unlock()
		if holds() {
			return nil
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// signalProgress wakes the callers of wait.
func (p *Publisher) signalProgress() {
	p.mu.Lock()
	defer p.mu.Unlock()
	close(p.progress)
	p.progress = make(chan struct{})
}
