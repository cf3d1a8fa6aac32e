package nats

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/internal/congestion"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	// maxSilence is how long watches stay fresh without a beacon: longer than one period, because hosts may be busy,
	// and shorter than two.
	maxSilence = protocol.BeaconPeriod * 9 / 5

	// restoredAfter is the silence after which a beacon with a lower term or sequence number is accepted, as a sign
	// that the store was restored from older files. A deposed leader cannot send one that late, because its lease
	// expired long before.
	restoredAfter = 10 * protocol.BeaconPeriod

	minCheckInterval = protocol.BeaconPeriod / 4 // between two checks without a beacon

	// maxQueuedBeacons covers the six minutes after which a NATS server disconnects a suspended process.
	maxQueuedBeacons = 512
)

// leaderMonitor receives the leader's beacons and observes the connection for all of a client's watches. It notifies
// them when events may have been lost.
//
// Each beacon triggers all checks, and a timer fires only if a beacon or a reply is late, so an idle client wakes up
// once per second. If the leader offers slow beacons, the monitor changes to those; see chooseBeacons.
type leaderMonitor struct {
	c          *Client
	beacons    chan *nats.Msg            // of both subscriptions, in the order of arrival
	checkConn  chan struct{}             // one slot: check the connection
	term       atomic.Uint64             // of the last beacon
	termBegan  atomic.Pointer[time.Time] // at the latest; stored before term
	checkDue   atomic.Pointer[time.Time] // a later check shows that the process was frozen
	thaws      atomic.Uint64             // how often one has
	started    bool                      // guarded by Client.mu
	sub        *nats.Subscription        // to ordinary beacons; nil while slow ones suffice
	slowSub    *nats.Subscription        // to slow beacons; nil unless the leader offers them
	slowPeriod atomic.Int64              // of the last beacon, as a duration; 0 if there is none that this client would use
	reconnects uint64                    // the connection's reconnect count before sub was created
	connError  error                     // the connection's last error before sub was created
	cancel     context.CancelFunc
	wg         sync.WaitGroup

	checking sync.Mutex  // held during checkWatches
	timer    *time.Timer // calls checkWatches, even while receiveBeacons waits for a logger; nil unless that runs

	mu            sync.Mutex
	recovered     chan struct{}   // see recovery; nil if nobody waits for it
	lastBeaconAt  time.Time       // when the last valid beacon arrived, or when sub was created
	reconnectedAt time.Time       // the client may have missed a beacon just before
	catchingUp    bool            // every watch was told of that reconnect, and no beacon has arrived since
	slowUntil     time.Time       // slow beacons suffice until then
	handingOver   bool            // a slow beacon has ended the offer, and no ordinary one has arrived since
	lastBeacon    protocol.Beacon // last valid beacon
	published     uint64          // highest published revision in any beacon
	silent        bool            // the watches were notified that beacons have stopped
	mayHaveGap    bool            // the beacons since lastBeacon may not continue it: see observe
}

func newLeaderMonitor(c *Client) *leaderMonitor {
	return &leaderMonitor{c: c, checkConn: make(chan struct{}, 1), cancel: func() {}}
}

// start subscribes and starts the goroutines, unless they run already.
func (l *leaderMonitor) start() error {
	if l.started {
		return nil
	}
	if err := l.subscribe(); err != nil {
		return subscribeError(l.c.o.Subjects.Beacon(), err)
	}
	l.c.congestion.ExpectBurst()
	ctx, cancel := context.WithCancel(context.Background())
	l.cancel = cancel
	l.wg.Go(func() { l.watchConnection(ctx) })
	go l.receiveBeacons(ctx) // stop does not wait for it, because it logs, and the logger's handler may close the client
	l.wg.Go(func() { l.c.resyncer.run(ctx) })
	l.started = true
	return nil
}

func (l *leaderMonitor) subscribe() (err error) {
	l.reconnects, l.connError, l.lastBeaconAt = l.c.o.Conn.Stats().Reconnects, l.c.o.Conn.LastError(), time.Now()
	l.beacons = make(chan *nats.Msg, maxQueuedBeacons)
	l.sub, err = l.c.o.Conn.ChanSubscribe(l.c.o.Subjects.Beacon(), l.beacons)
	return err
}

func (l *leaderMonitor) stop() {
	l.cancel()
	l.wg.Wait()
	l.sub.Unsubscribe() // fails only if there is no such subscription, or the connection is closed
	l.slowSub.Unsubscribe()
}

// receiveBeacons processes beacons and checks the watches, until ctx ends.
func (l *leaderMonitor) receiveBeacons(ctx context.Context) {
	l.checkFrozen() // sets the first deadline
	l.checking.Lock()
	l.timer = time.AfterFunc(maxSilence, l.checkWatches)
	l.checking.Unlock()
	for {
		select {
		case m := <-l.beacons:
			l.receiveBeacon(m)
			if len(l.beacons) == 0 {
				l.checkWatches()
			}
		case <-ctx.Done():
			l.checking.Lock()
			defer l.checking.Unlock()
			l.timer.Stop()
			l.timer = nil
			return
		}
	}
}

func (l *leaderMonitor) receiveBeacon(m *nats.Msg) {
	b, ok := scanBeacon(m.Data, &l.lastBeacon) // lastBeacon and lastBeaconAt change only on this goroutine
	if !ok {
		var err error
		if b, err = protocol.DecodeBeacon(m); err != nil {
			l.c.logMalformed(err)
			return
		}
	}
	defer l.notePeriod(b, m.Subject == l.c.o.Subjects.SlowBeacon())
	if b.Period > 0 && sameBeacon(b, l.lastBeacon) {
		return // it came on both subjects
	}
	before := l.lastBeacon
	_, heard := l.state()
	term, previous, now := l.term.Load(), l.lastBeaconAt, time.Now()
	reason, replaced := l.observe(b, now)
	if _, hears := l.state(); hears && (!heard || l.term.Load() != term) {
		l.announceRecovery()
	}
	accepted := l.lastBeaconAt.Equal(now)
	if accepted && !replaced && b.Term == before.Term && reason.cause == "" && b.Age > before.Age {
		// Only a delay that has made the watches stale counts, because a longer timeout also keeps the client on a frozen server.
		if delay := termStart(b, now).Sub(termStart(before, previous)); delay <= congestion.BurstDelay || !heard && !process.pausedSince(previous) {
			l.c.congestion.ObserveBeacon(delay)
		}
	}
	switch {
	case replaced:
		if b.Cluster != before.Cluster {
			l.c.o.Logger.Warn("the nodes now belong to another cluster", "cluster", b.Cluster)
		}
		l.c.eachWatch(func(w *Watch) { w.storeReplaced(before.Cluster, b.Cluster) })
	case reason.cause != "":
		l.c.eachWatch(func(w *Watch) { w.resyncFor(reason) })
	}
	if accepted && b.Changed != nil {
		l.c.eachWatch(func(w *Watch) { w.observeSummary(b) })
	}
}

// observe processes a beacon, and returns a reason to resync if events may have been lost. replaced is true if the
// beacon comes from a different store: another cluster, or the same one after a restore from older files.
func (l *leaderMonitor) observe(b protocol.Beacon, now time.Time) (d resyncReason, replaced bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	before := l.lastBeacon
	repeated := b.Term < before.Term || b.Term == before.Term && b.Seq <= before.Seq
	if before.Cluster != "" && (before.Cluster != b.Cluster || repeated) {
		timeout := maxSilence
		if before.Cluster == b.Cluster {
			timeout = restoredAfter
		}
		if now.Sub(l.lastBeaconAt) < timeout || now.Before(l.slowUntil.Add(maxSilence)) {
			// Another cluster or leader uses the same subjects, and the monitor stays with the
			// first one. Or the beacon was delayed on a connection that the leader has lost.
			l.mayHaveGap = true
			return resyncReason{}, false
		}
		l.lastBeacon, l.lastBeaconAt, l.published = b, now, b.Published
		l.silent, l.mayHaveGap, l.catchingUp = false, false, false
		l.noteTerm(b, now)
		return resyncReason{}, true
	}
	l.lastBeacon, l.lastBeaconAt = b, now
	if l.termBegan.Load() == nil || b.Term != before.Term {
		l.noteTerm(b, now)
	}
	l.published = max(l.published, b.Published)
	switch {
	case before.Cluster == "" && b.Reset != nil: // before this beacon or before the watches
		d = resyncReason{cause: "the leader may not have published everything", loss: true, lostRange: *b.Reset, mayPredate: true}
	case before.Cluster == "":
	case b.Term != before.Term:
		// A new leader republishes what may not have arrived, and announces a reset for what it cannot. If this is
		// the term's first beacon and the connection has lasted, the watches have missed nothing. Otherwise the
		// monitor has missed earlier beacons, and perhaps a reset.
		lost := b.Resets > 0 || b.After > 0
		d = resyncReason{cause: "there is a new leader", loss: lost, canWait: !lost && !l.mayHaveGap}
	case b.Resets != before.Resets:
		d = resyncReason{cause: "the leader may not have published everything", loss: true}
		if b.Reset != nil && b.Resets == before.Resets+1 && b.After <= before.Seq {
			d.lostRange = *b.Reset
		}
	case b.After > before.Seq:
		d = resyncReason{cause: "a beacon is missing", loss: true}
	}
	// A late beacon alone is no reason to resync. If it continues the last one, nothing is missing, and on a busy
	// host the watches' requests would delay the next beacon as well. After a reconnect or an ignored beacon,
	// however, a restored store's sequence numbers may happen to continue the old ones.
	if l.silent && l.mayHaveGap && d.cause == "" {
		d = resyncReason{cause: "beacons have resumed"}
	}
	// The reconnect explains the gap, and has already caused a resync. If that reply comes from this leader's term, and
	// nothing was reset since, it can lack only events that were sent before this beacon.
	noReset := b.Resets == 0 || b.Term == before.Term && b.Resets == before.Resets
	if l.catchingUp && noReset && termStart(b, now).Before(l.reconnectedAt) {
		d.upTo = max(b.Sent, b.Published)
	}
	l.silent, l.mayHaveGap, l.catchingUp = false, false, false
	return d, false
}

// termStart returns the latest time at which the sender of a beacon can have started to publish.
func termStart(b protocol.Beacon, arrived time.Time) time.Time {
	return arrived.Add(-time.Duration(b.Age) * time.Millisecond)
}

func (l *leaderMonitor) noteTerm(b protocol.Beacon, arrived time.Time) {
	l.termBegan.Store(new(termStart(b, arrived)))
	l.term.Store(b.Term)
}

// leaderChanged reports whether the leader of a term has been replaced since the given time. A client that has just
// reconnected learns late of a leader that was already there.
func (l *leaderMonitor) leaderChanged(term uint64, since time.Time) bool {
	return term > 0 && l.term.Load() > term && !l.termBegan.Load().Before(since)
}

// watchConnection detects a replaced, closed or dead connection, until ctx ends.
func (l *leaderMonitor) watchConnection(ctx context.Context) {
	conn := l.c.o.Conn
	status := conn.StatusChanged(nats.CONNECTED, nats.RECONNECTING, nats.CLOSED)
	defer conn.RemoveStatusListener(status)
	timing.Wake(l.checkConn) // the connection may have been replaced before
	var probed time.Time
	connections := l.reconnects
	revoked := revokedSubs{last: l.connError}
	var wrong wrongCluster
	for {
		select {
		case <-ctx.Done():
			return
		case <-status: // only a hint: the channel drops changes if it is full
		case <-l.checkConn:
		}
		if conn.IsClosed() {
			l.c.eachWatch(func(w *Watch) { w.end(fmt.Errorf("nats: %w", nats.ErrConnectionClosed)) })
			return
		}
		// Check IsConnected first: Reconnects also counts connections on which the login has
		// failed.
		if !conn.IsConnected() {
			l.distrustSlow()
			l.reportSilence("not connected", true)
		} else if n := conn.Stats().Reconnects; n != connections {
			connections = n
			l.distrustSlow()
			l.mu.Lock()
			l.reconnectedAt, l.catchingUp = time.Now(), false
			l.mu.Unlock()
			l.announceRecovery()
			l.c.resyncer.split.Store(together) // permissions and nodes may have changed
			l.c.eachWatch(func(w *Watch) {
				w.setRevoked("")
				w.resyncFor(resyncReason{cause: "the connection was lost", loss: true})
			})
			l.mu.Lock()
			l.catchingUp = l.reconnectedAt.After(l.lastBeaconAt)
			l.mu.Unlock()
			revoked.subjects, revoked.bundles = nil, false // nats.go has renewed all subscriptions
		} else {
			revoked.check(ctx, l.c)
			bundles := l.bundles() && !revoked.bundles
			l.c.eachWatch(func(w *Watch) { w.sub.chooseFeed(bundles) })
			wrong.leave(l.c)
		}
		l.chooseBeacons()
		if _, leads := l.cluster(); leads {
			l.c.rememberServers()
		} else {
			l.c.leavePartition()
		}
		if timeout, due := l.c.congestion.PingDue(l.silentAt(), probed); due {
			l.c.suspectServer(timeout)
			probed = time.Now()
		}
	}
}

// checkWatches checks the watches after each beacon and at their deadlines, until the monitor is stopped. It also detects
// missing beacons, so it must not call the connection, whose lock nats.go holds while it writes a large message.
func (l *leaderMonitor) checkWatches() {
	l.checking.Lock()
	defer l.checking.Unlock()
	if l.timer == nil {
		return
	}
	l.checkFrozen()
	silent := l.silentAt()
	now := time.Now()
	// Deadlines that have passed need no more checks, which would only add to the load that made them pass.
	next := now.Add(protocol.BeaconPeriod)
	if silent.After(now) {
		next = now.Add(min(silent.Sub(now), maxSilence)) // the other checks do not wait for a slow beacon
	}
	checkAt := func(at time.Time) {
		if at.After(now) && at.Before(next) {
			next = at
		}
	}
	checkAt(l.slowDeadline())                   // when watchConnection returns to ordinary beacons
	checkAt(silent.Add(l.c.congestion.Slack())) // when watchConnection may ping
	l.c.eachWatch(func(w *Watch) {
		verifyAt, staleAt := w.check()
		checkAt(verifyAt)
		checkAt(staleAt)
	})
	if !now.Before(silent) {
		l.reportSilence("no beacons from the leader", false)
	}
	timing.Wake(l.checkConn)
	l.timer.Reset(max(time.Until(next), minCheckInterval))
}

// recovery returns a channel that is closed at the next reconnect, or when beacons start, resume or come from a new
// leader. Failed requests are then worth retrying immediately. It is never closed for a client without watches.
func (l *leaderMonitor) recovery() <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recovered == nil {
		l.recovered = make(chan struct{})
	}
	return l.recovered
}

func (l *leaderMonitor) announceRecovery() {
	l.c.congestion.ExpectBurst() // every other client resyncs now as well
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recovered != nil {
		close(l.recovered)
		l.recovered = nil
	}
}

// silentAt returns when the watches become stale unless a beacon arrives first.
func (l *leaderMonitor) silentAt() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return later(later(l.lastBeaconAt, l.slowUntil), l.reconnectedAt).Add(maxSilence)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// reportSilence marks all watches stale. interrupted means that the connection was lost.
func (l *leaderMonitor) reportSilence(cause string, interrupted bool) {
	l.mu.Lock()
	l.silent, l.mayHaveGap = true, l.mayHaveGap || interrupted
	l.mu.Unlock()
	l.c.eachWatch(func(w *Watch) { w.leaderSilent(cause) })
}

// bundles reports whether the leader publishes bundles.
func (l *leaderMonitor) bundles() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastBeacon.Bundles
}

// cluster returns the cluster ID of the last beacon, or "". leads is true if that beacon is recent and arrived on the
// current connection.
func (l *leaderMonitor) cluster() (id string, leads bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastBeacon.Cluster, !l.reconnectedAt.After(l.lastBeaconAt) && time.Since(later(l.lastBeaconAt, l.slowUntil)) <= maxSilence
}

// lastPublished returns the published revision in the last beacon. Unlike the highest one, every node will reach it: an
// earlier leader may have published a restore that was never committed.
func (l *leaderMonitor) lastPublished() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.lastBeacon.Published
}

// state returns the highest published revision in any beacon, and whether beacons are arriving.
func (l *leaderMonitor) state() (published uint64, heard bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.published, !l.silent && l.lastBeacon.Cluster != ""
}
