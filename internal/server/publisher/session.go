package publisher

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/wire/chain"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// session is the state that the goroutines of one connection share.
type session struct {
	p          *Publisher
	connection uint64        // the connection's reconnect count when the session started
	linkEpoch  uint64        // the connection's [natslink.Link.Epoch] when the session started
	begun      chan struct{} // closed after the first beacon was published
	dirty      chan struct{} // one slot: something was published since the last ping
	beacons    chan struct{} // one slot: BeaconEvents events were published since the last beacon
	window     *window       // nil without Options.Elsewhere

	// Used only by publishEvents.
	ringChecked time.Time          // by mustHurry
	hurrying    bool               // its result then
	bundling    bool               // the result of Publisher.bundling for the current events
	bundles     map[string]*bundle // unpublished bundles, by key prefix
	changed     *prefixLog         // the changes before the current revision
	revision    []*fanout.Event    // the events of the current revision
	matching    map[string]uint32  // how many of those events are under each key prefix; nil until needed
	endings     map[uint64]uint32  // the same for each [prefixLog.ending]
	groups      map[uint64]uint32  // and for each of [chain.Groups]
}

// alive reports whether the connection on which the session began is still open.
func (s *session) alive() bool {
	conn := s.p.o.Conn
	return conn.IsConnected() && conn.Stats().Reconnects == s.connection
}

// publishEvents publishes the session's first beacon, which announces the revision after which its
// events start, and then publishes events as they arrive in the ring.
func (s *session) publishEvents(ctx context.Context) error {
	p := s.p
	if err := p.publishBeacon(true); err != nil {
		return err
	}
	close(s.begun)
	timing.Wake(s.dirty)
	after := max(p.confirmed.Load(), p.o.After)
	s.changed = newPrefixLog(p.o.Ring, after) // while the nodes acknowledge the beacon
	if err := s.waitForNodes(ctx); err != nil {
		return err
	}
	if p.lost != nil {
		s.noteSent(after)
		if err := s.reset(*p.lost); err != nil {
			return err
		}
		p.published.Store(after)
		timing.Wake(s.dirty)
	}
	cursor := p.o.Ring.Cursor(after)
	defer cursor.Close()
	buf := make([]*fanout.Event, 0, publishBatch)
	since, beacon := 0, p.sentSeq.Load() // since counts the events published after beacon
	for {
		events, err := cursor.Next(ctx, buf[:0])
		if err != nil {
			return err
		}
		// Any beacon, even a periodic one, restarts the count, which keeps extra beacons rare. Each
		// goes to every client, so if all clients also write, the cost of extra beacons grows with
		// the square of their number.
		if seq := p.sentSeq.Load(); seq != beacon {
			since, beacon = 0, seq
		}
		s.noteSent(events[len(events)-1].Revision)
		if err := s.publishInSession(ctx, events); err != nil {
			return err
		}
		p.published.Store(cursor.Last())
		pause := p.pause(events)
		clear(events)
		timing.Wake(s.dirty)
		since += len(events)
		if since >= protocol.BeaconEvents {
			since = 0
			timing.Wake(s.beacons)
		}
		if !timing.Sleep(ctx, pause) {
			return context.Cause(ctx)
		}
	}
}

// publishInSession publishes events on the session's connection, and never on a later one. There
// they would overtake the unconfirmed events that the next session republishes.
func (s *session) publishInSession(ctx context.Context, events []*fanout.Event) (err error) {
	if s.p.link == nil && !s.alive() { // this waits for a reconnect in progress
		return errDisconnected
	}
	if !s.p.link.Hold(s.linkEpoch, func() { err = s.publishAll(ctx, events) }) {
		return errDisconnected
	}
	return err
}

func (s *session) publishAll(ctx context.Context, events []*fanout.Event) error {
	s.bundling = s.p.bundling()
	for len(events) > 0 {
		n := 1
		for n < len(events) && events[n].Revision == events[0].Revision { // a cursor returns whole revisions
			n++
		}
		s.revision, events = events[:n], events[n:]
		s.matching, s.endings, s.groups = nil, nil, nil
		for i, e := range s.revision {
			if err := s.publish(e); err != nil {
				return err
			}
			if s.window == nil {
				continue
			}
			// Some watches ask a node if a batch pauses, so only a bulk change may do that.
			mayWait := i == n-1 || n > protocol.MaxOperations
			if err := s.window.count(ctx, eventHeaders+len(e.Key)+len(e.Value), mayWait, s.publishProgress, s.mustHurry); err != nil {
				return err
			}
		}
		for _, e := range s.revision { // in a second pass, because an event must link to earlier revisions, not to its own
			s.changed.record(e)
		}
		if s.window != nil && !s.bundling { // the other revisions may have to wait for seconds
			s.p.published.Store(s.revision[0].Revision)
			timing.Wake(s.dirty)
		}
	}
	return s.publishBundles()
}

// mustHurry reports whether the ring might drop events if they waited any longer for the window.
func (s *session) mustHurry() bool {
	if time.Since(s.ringChecked) > retryPause {
		s.hurrying = fanout.Internal(private.Key{}).IsHalfFullAfter(s.p.o.Ring, s.revision[0].Revision)
		s.ringChecked = time.Now()
	}
	return s.hurrying
}

// publishProgress reports the published revision to the other nodes between beacons.
func (s *session) publishProgress() error {
	p := s.p
	p.beaconMu.Lock()
	defer p.beaconMu.Unlock()
	data, err := json.Marshal(p.beacon(p.sentSeq.Load()))
	if err != nil {
		return fmt.Errorf("nats: progress: %w", err)
	}
	return p.o.Conn.PublishMsg(&nats.Msg{Subject: p.o.Subjects.Progress(), Reply: s.window.mark(), Data: data})
}

// waitForNodes delays the first event of the term until beacons have reached all running nodes, or
// until waitTimeout has passed. The old leader's NATS server may have been a node's only link to
// the others, and events published before the node has a new route would require a reset.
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
		timing.Wake(s.dirty)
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
	p.changes.record(e)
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
	subject, form := p.o.Subjects.Event(e.Key), fanout.SubjectForm(e.Key)
	subscribed := p.o.Interest == nil || p.o.Interest(subject)
	if subscribed {
		m := protocol.EventMessage(subject, e)
		if 0 < e.PrevRevision && e.PrevRevision < s.changed.reset {
			m.Header[protocol.HeaderMaybeRestored] = []string{"true"}
		}
		s.addLinks(m.Header, e, form)
		err := s.publishLinked(m)
		if errors.Is(err, nats.ErrMaxPayload) {
			if err := s.publishBundles(); err != nil { // the events of a bundle must follow each other without a gap
				return err
			}
			return s.resetTooLarge(subject, protocol.Range{From: e.Revision, To: e.Revision})
		}
		if err != nil {
			return err
		}
	}
	if s.bundling {
		some, err := s.bundle(e, form)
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

// addLinks adds the links of an event of the current revision to its header. Form is the subject
// form of its key.
func (s *session) addLinks(header nats.Header, e *fanout.Event, form string) {
	text, after := make([]byte, 0, 256), s.changed.lastChanges(form)
	var byPrefix [chain.MaxTokens + 1]chain.Link
	for tokens, prefix := range prefixes(form) {
		byPrefix[tokens] = chain.Link{After: after[tokens], Events: s.countMatching(prefix)}
		text = byPrefix[tokens].Append(text, e.BatchSize)
	}
	split, ending := len(text), s.changed.ending(form)
	text = append(text, s.p.epoch...)
	text = chain.Link{After: s.changed.ends.lastChange(ending), Events: max(1, s.endings[ending])}.Append(text, e.BatchSize)
	end, tokens, useful := len(text), strings.Count(form, ".")+1, false
	for shape, group := range chain.Groups(s.changed.seed, form) {
		l, wider := chain.Link{After: s.changed.groups.lastChange(group), Events: max(1, s.groups[group])}, byPrefix[shape.Prefix(tokens)]
		text, useful = l.Append(text, e.BatchSize), useful || l.After < wider.After || l.Events < wider.Events
	}
	all := string(text)
	values := []string{all[:split], all[split:end], all[end+1:]}
	header[protocol.HeaderAfterRev], header[protocol.HeaderLink] = values[:1:1], values[1:2:2]
	if useful {
		header[protocol.HeaderShapes] = values[2:]
	}
}

// publishLinked publishes an event with its links, or without them if only that fits in a message.
func (s *session) publishLinked(m *nats.Msg) error {
	err := s.p.o.Conn.PublishMsg(m)
	if errors.Is(err, nats.ErrMaxPayload) {
		delete(m.Header, protocol.HeaderAfterRev)
		delete(m.Header, protocol.HeaderLink)
		delete(m.Header, protocol.HeaderShapes)
		delete(m.Header, protocol.HeaderMaybeRestored) // an event without links proves nothing anyway
		return s.p.o.Conn.PublishMsg(m)
	}
	return err
}

// countMatching returns how many events of the current revision are under the prefix of one of
// their keys, including any that cannot be published. It also fills in endings and groups.
func (s *session) countMatching(prefix string) uint32 {
	if len(s.revision) == 1 {
		return 1
	}
	if s.matching == nil {
		s.matching, s.endings, s.groups = make(map[string]uint32), make(map[uint64]uint32), make(map[uint64]uint32)
		for _, e := range s.revision {
			form := fanout.SubjectForm(e.Key)
			s.endings[s.changed.ending(form)]++
			for _, group := range chain.Groups(s.changed.seed, form) {
				s.groups[group]++
			}
			for _, prefix := range prefixes(form) {
				s.matching[prefix]++
			}
		}
	}
	return s.matching[prefix]
}

// resetTooLarge publishes a reset for changes that exceed max_payload. That happens if this NATS
// server's limit is lower than the cluster's. The changes are already committed.
func (s *session) resetTooLarge(subject string, changes protocol.Range) error {
	s.p.o.Logger.Warn("event is too large for the NATS server", "subject", subject, "revision", changes.To)
	return s.reset(changes)
}

// reset publishes a reset for a range of revisions.
func (s *session) reset(lost protocol.Range) error {
	p := s.p
	if err := p.publishJSON(p.o.Subjects.Reset(), protocol.Reset{Cluster: p.o.Cluster, Term: p.o.Term, Range: lost}); err != nil {
		return err
	}
	for swapped := false; !swapped; { // publishEvents and publishBeacons may both be here
		before := p.resets.Load()
		swapped = p.resets.CompareAndSwap(before, &resets{count: before.count + 1, last: &lost})
	}
	timing.Wake(p.urgent) // the next beacon notifies the clients
	p.o.Logger.Warn("events may not have been published", "from", lost.From, "to", lost.To)
	return nil
}

// confirmEvents sends a ping after something was published. When the server replies, it confirms
// the events and beacons that preceded the ping. Pings are at least pingPause apart.
//
// It also reports progress to the other nodes: immediately if the last report is older than
// progressPeriod, and otherwise when that period ends, so that they also learn of the last events
// before a lull.
//
// If a ping fails, the connection is closed along with everything in flight. Otherwise the replies
// to earlier pings could hold up the next session's pings forever.
func (s *session) confirmEvents(ctx context.Context) error {
	p := s.p
	pace := time.NewTicker(pingPause)
	defer pace.Stop()
	published, safe := p.Confirmed(), p.Safe() // last reported to the other nodes
	var quiet <-chan time.Time                 // fires when the next report is allowed; nil if it already is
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
		p.pace.observe(now, now.Sub(began))
		if err != nil {
			if ctx.Err() == nil && s.alive() {
				p.o.Conn.ForceReconnect() // fails only if the connection is closed
			}
			return err
		}
		p.lastPing.Store(int64(now.Sub(began)))
		p.confirm(revision, seq)
		if quiet == nil && (p.Confirmed() > published || p.Safe() > safe) && p.o.Acks.hasOthers() {
			published, safe, quiet = p.Confirmed(), p.Safe(), time.After(progressPeriod)
			if err := s.publishProgress(); err != nil {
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

// ping returns nil if the server has processed everything that was published before the call.
func (s *session) ping(ctx context.Context) error {
	conn := s.p.o.Conn
	flush, cancel := context.WithTimeout(ctx, s.p.pingTimeout)
	defer cancel()
	if err := conn.FlushWithContext(flush); err != nil {
		return fmt.Errorf("nats: the NATS server is not responding: %w", err)
	}
	if !s.alive() {
		return errDisconnected
	}
	// A server that rejects a message, for example for lack of permission, still replies to pings,
	// but it reports the error first.
	if err := conn.LastError(); err != nil {
		if action, subject := natserr.Denied(err); action == natserr.Publish && subject == s.p.o.Subjects.SlowBeacon() {
			s.p.noSlow.Store(true)
			s.p.o.Logger.Warn("clients keep receiving a beacon every second; to lengthen the period, allow the node's publisher user to publish to the subject", "subject", subject)
		}
		return fmt.Errorf("nats: the NATS server rejects published messages: %w", err)
	}
	return nil
}

// publishBeacons publishes periodic beacons, and resets for the losses that nodes report. A beacon
// reports only confirmed events as published, because the others may be lost with the connection
// while the beacon goes out on the next one. A ping follows each beacon, so that a dead server is
// detected even without events.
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
		timing.Wake(s.dirty)
	}
}
