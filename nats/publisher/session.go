package publisher

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
)

// session is the state that the goroutines of one connection share.
type session struct {
	p          *Publisher
	connection uint64        // the connection's number of reconnects when the session began
	begun      chan struct{} // closed after the first beacon was published
	dirty      chan struct{} // one slot: something was published since the last ping
	beacons    chan struct{} // one slot: BeaconEvents events were published since the last beacon

	// Used only by publishEvents.
	bundling bool               // at present
	bundles  map[string]*bundle // those that are not published yet, by the tokens that their keys begin with
}

// alive reports whether the connection on which the session began is still open.
func (s *session) alive() bool {
	conn := s.p.o.Conn
	return conn.IsConnected() && conn.Stats().Reconnects == s.connection
}

// publishEvents publishes the first beacon of the session, which tells the nodes after which
// revision its events begin, and then events as they arrive in the ring.
func (s *session) publishEvents(ctx context.Context) error {
	p := s.p
	if err := p.publishBeacon(true); err != nil {
		return err
	}
	close(s.begun)
	signal(s.dirty)
	if err := s.waitForNodes(ctx); err != nil {
		return err
	}
	after := p.confirmed.Load()
	if p.lost != nil {
		s.noteSent(p.o.After)
		if err := s.reset(*p.lost); err != nil {
			return err
		}
		after = p.o.After
		p.published.Store(after)
		signal(s.dirty)
	}
	cursor := p.o.Ring.Cursor(after)
	defer cursor.Close()
	buf := make([]*fanout.Event, 0, publishBatch)
	since := 0
	for {
		events, err := cursor.Next(ctx, buf[:0])
		if err != nil {
			return err
		}
		s.noteSent(events[len(events)-1].Revision)
		s.bundling = p.bundling()
		for _, e := range events {
			if err := s.publish(e); err != nil {
				return err
			}
		}
		if err := s.publishBundles(); err != nil {
			return err
		}
		p.published.Store(cursor.Last())
		pause := p.pause(events)
		clear(events)
		signal(s.dirty)
		if since += len(events); since >= protocol.BeaconEvents {
			since = 0
			signal(s.beacons)
		}
		if err := rest(ctx, pause); err != nil {
			return err
		}
	}
}

// waitForNodes delays the first event of the term until beacons have reached all running nodes,
// or until waitTimeout has passed. The old leader's broker may have been a node's only
// connection to the others. Events that are published before the node has a new route would have
// to be announced as lost.
func (s *session) waitForNodes(ctx context.Context) error {
	p := s.p
	if p.nodesReached {
		return nil
	}
	if p.waitingSince.IsZero() {
		p.waitingSince = time.Now()
	}
	for {
		attempt, cancel := context.WithTimeoutCause(ctx, retryPause, errUnreached)
		err := p.wait(attempt, func() bool { return len(p.o.Acks.unreached(p.o.Lives)) == 0 })
		cancel()
		if err == errUnreached && time.Since(p.waitingSince) > p.waitTimeout {
			p.o.Logger.Warn("starting to publish, although some running nodes do not receive the events", "nodes", p.o.Acks.unreached(p.o.Lives), "waited", p.waitTimeout)
			err = nil
		}
		if err != errUnreached {
			p.nodesReached = err == nil
			return err
		}
		if err := p.publishBeacon(false); err != nil { // the route may exist by now
			return err
		}
		signal(s.dirty)
	}
}

// errUnreached ends an attempt in waitForNodes.
var errUnreached = errors.New("nats: a running node is not responding")

// noteSent records that events up to revision are about to be passed to the connection.
func (s *session) noteSent(revision uint64) {
	if revision > s.p.sent.Load() { // an earlier session may have reached a higher revision
		s.p.sent.Store(revision)
	}
}

func (s *session) publish(e *fanout.Event) error {
	p := s.p
	if e.Control() {
		if err := s.publishBundles(); err != nil {
			return err
		}
		from := e.PrevRevision
		if e.Op == fanout.Reset {
			from = min(p.published.Load()+1, e.Revision)
		}
		return s.reset(protocol.Range{From: from, To: e.Revision})
	}
	subject := p.o.Subjects.Event(e.Key)
	subscribed := p.o.Interest == nil || p.o.Interest(subject)
	if subscribed {
		err := p.o.Conn.PublishMsg(protocol.EventMessage(subject, e))
		if errors.Is(err, nats.ErrMaxPayload) {
			return s.tooLarge(subject, protocol.Range{From: e.Revision, To: e.Revision})
		}
		if err != nil {
			return err
		}
	}
	if s.bundling {
		some, err := s.bundle(e, subject[len(p.o.Subjects.Watch)+1:])
		if err != nil {
			return err
		}
		subscribed = subscribed || some
	}
	if subscribed {
		p.events.Add(1)
	} else {
		p.skipped.Add(1)
	}
	return nil
}

// tooLarge announces changes as lost whose message is too large for the broker, because its maximum payload is lower
// than the cluster's. The changes are committed.
func (s *session) tooLarge(subject string, changes protocol.Range) error {
	s.p.o.Logger.Warn("event is too large for the NATS server", "subject", subject, "revision", changes.To)
	return s.reset(changes)
}

// reset publishes a reset for a range of revisions.
func (s *session) reset(lost protocol.Range) error {
	p := s.p
	if err := p.publishJSON(p.o.Subjects.Reset(), protocol.Reset{Cluster: p.o.Cluster, Term: p.o.Term, Range: lost}); err != nil {
		return err
	}
	for said := false; !said; { // publishEvents and publishBeacons may both be here
		before := p.resets.Load()
		said = p.resets.CompareAndSwap(before, &resets{count: before.count + 1, last: &lost})
	}
	signal(p.urgent) // the next beacon tells the clients
	p.o.Logger.Warn("events may not have been published", "from", lost.From, "to", lost.To)
	return nil
}

// confirmEvents sends a ping after something was published, and confirms the events and beacons
// before the ping when the broker has answered it. Pings are at least pingPause apart.
//
// It also tells the other nodes how far events have come: at once if they heard nothing for
// progressPeriod, otherwise after that time. So they know of the last events before a pause, too.
//
// If a ping fails, the connection is closed together with everything that is still on its way.
// Otherwise the answers to earlier pings could hold up those of the next session for ever.
func (s *session) confirmEvents(ctx context.Context) error {
	p := s.p
	pace := time.NewTicker(pingPause)
	defer pace.Stop()
	published, safe := p.Confirmed(), p.Safe() // what the other nodes know
	var quiet <-chan time.Time                 // ends the time in which they are told nothing; nil outside of it
	for {
		select {
		case <-s.dirty:
		case <-quiet:
			quiet = nil
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		revision, seq := p.published.Load(), p.sentSeq.Load()
		began := time.Now()
		err := s.ping(ctx)
		now := time.Now()
		p.pace.answered(now, now.Sub(began))
		if err != nil {
			if ctx.Err() == nil && s.alive() {
				p.o.Conn.ForceReconnect() // fails only if the connection is closed
			}
			return err
		}
		p.confirm(revision, seq)
		if quiet == nil && (p.Confirmed() > published || p.Safe() > safe) && p.o.Acks.hasOthers() && !p.noProgress.Load() {
			published, safe, quiet = p.Confirmed(), p.Safe(), time.After(progressPeriod)
			if err := p.publishProgress(); err != nil {
				return err
			}
		}
		pace.Reset(pingPause)
		select {
		case <-pace.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// ping returns nil if the broker has processed everything that was published before the call.
func (s *session) ping(ctx context.Context) error {
	conn := s.p.o.Conn
	flush, cancel := context.WithTimeout(ctx, s.p.answerTimeout)
	defer cancel()
	if err := conn.FlushWithContext(flush); err != nil {
		return fmt.Errorf("nats: the NATS server is not responding: %w", err)
	}
	if !s.alive() {
		return errDisconnected
	}
	// A broker that refuses a message, because of missing permissions for example, answers
	// pings all the same. But it reports the error first.
	if err := conn.LastError(); err != nil {
		if errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), strconv.Quote(s.p.o.Subjects.Progress())) {
			s.p.noProgress.Store(true)
		}
		return fmt.Errorf("nats: the NATS server rejects published messages: %w", err)
	}
	return nil
}

// publishBeacons publishes beacons at regular intervals, and resets for losses that nodes
// report. A beacon calls only confirmed events published: others may be lost together with the
// connection, while the beacon is sent on the next one. A ping follows each beacon, so that a
// dead broker is noticed even if there are no events.
func (s *session) publishBeacons(ctx context.Context) error {
	p := s.p
	tick := time.NewTicker(p.beaconPeriod)
	defer tick.Stop()
	select {
	case <-s.begun:
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	for {
		select {
		case <-tick.C:
		case <-s.beacons:
		case <-p.urgent:
		case lost := <-p.resetRequests:
			if err := s.reset(lost); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
		if err := p.publishBeacon(false); err != nil {
			return err
		}
		signal(s.dirty)
	}
}
