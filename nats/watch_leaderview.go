package nats

import (
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats/internal/catchup"
	"github.com/watchcast/watchcast/nats/internal/congestion"
)

const (
	// maxSilence is how long watches stay fresh without a beacon: longer than one period, because
	// hosts may be busy, and shorter than two.
	maxSilence = protocol.BeaconPeriod * 9 / 5

	// maxLag is how long beacons, and so the events between them, may have been on their way. With
	// maxSilence, it limits how far behind a fresh watch can be.
	maxLag = protocol.BeaconPeriod * 5 / 2

	// restoredAfter is the silence after which a beacon with a lower term or sequence number is
	// accepted, as a sign that the store was restored from older files. A deposed leader cannot
	// send one that late, because its lease expired long before.
	restoredAfter = 10 * protocol.BeaconPeriod
)

// leaderView is what a client concludes about the leader from beacons and reconnects: whether its
// watches are current, and whether they have to resync. It only decides, and [leaderMonitor] acts.
// It has no lock, clock or connection, so a test can replay any timeline; see TestTimelines.
// docs/internals/client-timers.md lists the timers.
//
// Views and beacons are passed by pointer. Copies are large enough to double the stacks of the
// goroutines that handle each beacon, and a process may have thousands of clients.
type leaderView struct {
	_ [0]sync.Mutex // makes go vet report copies

	last       protocol.Beacon // last accepted beacon
	lastAt     time.Time       // when it arrived, or when the client subscribed
	termBegan  time.Time       // at the latest
	lostAt     time.Time       // when a beacon last showed that others were lost; see lostBefore
	lossBegan  time.Time       // when the latest run of losses was first detected; see noteLoss
	punctual   time.Time       // the termStart of a beacon that has not been delayed
	lag        time.Duration   // how much later than that the last beacon has arrived
	silent     bool            // the watches were notified that beacons have stopped
	mayHaveGap bool            // the next beacon may only seem to continue the last one; see gapBefore

	reconnectedAt time.Time // the client may have missed a beacon just before
	catchingUp    bool      // every watch was notified of that reconnect, and no beacon has arrived since

	maxPeriod   time.Duration // longest period of slow beacons that the client accepts
	slowPeriod  time.Duration // offered in the last beacon; 0 if there is none that the client accepts
	slowUntil   time.Time     // slow beacons suffice until then
	handingOver bool          // a slow beacon has ended the offer, and no ordinary one has arrived since
}

// arrival describes how a beacon has reached the client.
type arrival struct {
	at     time.Time
	slow   bool // on the subject of slow beacons
	thawed bool // the process was frozen since the previous beacon
}

// verdict is what follows from a beacon. It is zero if the beacon was ignored.
type verdict struct {
	accepted  bool
	recovered bool          // beacons have started, resumed after a silence or a first loss (see noteLoss), or come from a new leader
	replaced  bool          // it is from a different store: another cluster, or this one after a restore from older files
	resync    suspicion     // has no reason if nothing is missing
	steadyLag bool          // it is as late as the previous one, which may be due to the clocks; see [leaderView.limitLag]
	measured  bool          // delay is a measure of congestion
	delay     time.Duration // how much longer the beacon took to arrive than the previous one
}

// observe processes a beacon.
func (v *leaderView) observe(b *protocol.Beacon, a arrival) (d verdict) {
	defer v.notePeriod(b, a)
	switch {
	case b.Period > 0 && sameBeacon(b, &v.last): // it came on both subjects
		return verdict{}
	case v.follows(b):
		d.resync = v.gapBefore(b, a.at)
		if d.resync.reason == catchup.NoReason {
			d.delay, d.measured = v.delayOf(b, a)
		}
	case v.yieldsTo(b, a.at):
		d.replaced = true
	default:
		// Another cluster or leader uses the same subjects, and the client stays with the first
		// one. Or the beacon was delayed on a connection that the leader has lost.
		v.mayHaveGap = true
		return verdict{}
	}
	newTerm := b.Term != v.last.Term
	if newTerm || d.replaced || v.termBegan.IsZero() {
		v.termBegan = termStart(b, a.at)
	}
	heardBefore, firstLoss := v.heard(), false
	if !d.replaced && v.lostBefore(b) {
		firstLoss = v.noteLoss(a.at)
	}
	d.steadyLag = v.noteLag(termStart(b, a.at), newTerm, d.replaced || v.last.Cluster == "")
	v.last, v.lastAt = *b, a.at
	v.silent, v.mayHaveGap, v.catchingUp = false, false, false
	d.accepted, d.recovered = true, v.heard() && (!heardBefore || firstLoss || newTerm)
	return d
}

// noteLag records how late a beacon is, given its termStart, and reports whether it is steadily
// late. A new leader's beacons wait in the same queues, so they inherit the lag.
func (v *leaderView) noteLag(start time.Time, newTerm, newStore bool) (steady bool) {
	if newTerm {
		v.punctual = start.Add(-v.lag)
	}
	if newStore || start.Before(v.punctual) {
		v.punctual = start
	}
	before := v.lag
	v.lag = start.Sub(v.punctual)
	return v.lag > protocol.BeaconPeriod && (v.lag-before).Abs() < protocol.BeaconPeriod/10
}

// limitLag records the round-trip time of a request to the leader. Its reply has waited wherever
// beacons do, so any more lag is not real: the clocks have drifted, or the leader's has stood still.
func (v *leaderView) limitLag(roundTrip time.Duration) {
	if v.lag > roundTrip {
		v.punctual, v.lag = v.punctual.Add(v.lag-roundTrip), roundTrip
	}
}

// late reports whether events take too long from the leader's log to this client.
func (v *leaderView) late() bool { return v.lag+time.Duration(v.last.Behind)*time.Millisecond > maxLag }

// follows reports whether b is the first beacon, or a later one of the same cluster.
func (v *leaderView) follows(b *protocol.Beacon) bool {
	last := &v.last
	return last.Cluster == "" || b.Cluster == last.Cluster && (b.Term > last.Term || b.Term == last.Term && b.Seq > last.Seq)
}

// yieldsTo reports whether the known leader has been silent for so long that the sender of b, which
// does not follow its beacons, must have replaced it.
func (v *leaderView) yieldsTo(b *protocol.Beacon, now time.Time) bool {
	timeout := maxSilence
	if b.Cluster == v.last.Cluster {
		timeout = restoredAfter
	}
	return now.Sub(v.lastAt) >= timeout && !now.Before(v.slowUntil.Add(maxSilence))
}

// gapBefore returns a suspicion if events may have been lost between the last beacon and b.
func (v *leaderView) gapBefore(b *protocol.Beacon, now time.Time) (r suspicion) {
	last := &v.last
	switch {
	case last.Cluster == "" && b.Reset != nil: // before this beacon or before the watches
		r = suspicion{reason: catchup.ResetAnnounced, loss: true, lostRange: *b.Reset, mayPredate: true}
	case last.Cluster == "":
	case b.Term != last.Term:
		// A new leader republishes what may not have arrived, and announces a reset for what it
		// cannot. If this is the term's first beacon and the connection has lasted, the watches
		// have missed nothing. Otherwise the client has missed earlier beacons, and perhaps a
		// reset.
		lost := b.Resets > 0 || b.After > 0
		r = suspicion{reason: catchup.LeaderChanged, loss: lost, canWait: !lost && !v.mayHaveGap, published: b.Published}
	case b.Resets != last.Resets:
		r = suspicion{reason: catchup.ResetAnnounced, loss: true}
		if b.Reset != nil && b.Resets == last.Resets+1 && b.After <= last.Seq {
			r.lostRange = *b.Reset
		}
	case b.After > last.Seq:
		r = suspicion{reason: catchup.BeaconMissing, loss: true}
	}
	// A late beacon alone is no reason to resync. If it continues the last one, nothing is missing,
	// and on a busy host the watches' requests would delay the next beacon as well. After a
	// reconnect or an ignored beacon, however, a restored store's sequence numbers may happen to
	// continue the old ones.
	if v.silent && v.mayHaveGap && r.reason == catchup.NoReason {
		r = suspicion{reason: catchup.BeaconsResumed}
	}
	// The reconnect explains the gap, and has already caused a resync. If that reply comes from
	// this leader's term, and nothing was reset since, it can lack only events that were sent
	// before this beacon.
	noReset := b.Resets == 0 || b.Term == last.Term && b.Resets == last.Resets
	if v.catchingUp && noReset && termStart(b, now).Before(v.reconnectedAt) {
		r.upTo = max(b.Sent, b.Published)
	}
	return r
}

// lostBefore reports whether beacons before b were lost although the client was connected and
// subscribed to them. Load alone only delays them, so a route between the NATS servers was down, as
// when one of those was paused.
func (v *leaderView) lostBefore(b *protocol.Beacon) bool {
	switch {
	case v.last.Cluster == "", v.mayHaveGap, v.reconnectedAt.After(v.lastAt):
		return false
	case b.Term != v.last.Term:
		return b.After > 0
	}
	// With slow beacons, a gap of up to their period is only the change of subjects.
	return b.After > v.last.Seq && b.Age > v.last.Age+uint64(v.slowPeriod.Milliseconds())
}

// noteLoss records that beacons were lost, and reports whether that starts a run of losses. Only
// then are pending requests resent early, or a route that keeps failing would cut every attempt
// short.
func (v *leaderView) noteLoss(now time.Time) (first bool) {
	if first = now.Sub(v.lostAt) > congestion.MaxSlack; first {
		v.lossBegan = now
	}
	v.lostAt = now
	return first
}

// delayOf returns how much longer b took to arrive than the last beacon, and whether that measures
// congestion. A long delay counts only if it has made the watches stale, because a longer timeout
// also keeps the client on a frozen server.
func (v *leaderView) delayOf(b *protocol.Beacon, a arrival) (delay time.Duration, counts bool) {
	if b.Term != v.last.Term || b.Age <= v.last.Age {
		return 0, false
	}
	delay = termStart(b, a.at).Sub(termStart(&v.last, v.lastAt))
	return delay, delay <= congestion.BurstDelay || v.silent && !a.thawed
}

// notePeriod records the period of slow beacons that b offers, unless b was ignored.
func (v *leaderView) notePeriod(b *protocol.Beacon, a arrival) {
	if b.Cluster != v.last.Cluster && v.slowSuffices(a.at) {
		v.slowUntil = a.at // ordinary beacons show sooner whether the other cluster has replaced the known one
	}
	if !sameBeacon(b, &v.last) {
		return
	}
	v.slowPeriod = time.Duration(b.Period) * time.Millisecond
	if v.slowPeriod <= protocol.BeaconPeriod || v.slowPeriod > v.maxPeriod {
		v.slowPeriod, v.slowUntil = 0, time.Time{}
	} else if a.slow {
		v.slowUntil = v.lastAt.Add(v.slowPeriod * 3 / 2)
	}
	v.handingOver = a.slow && v.slowPeriod == 0
}

// noteSilence records that the watches are notified that beacons have stopped. If the connection
// was lost, the client also returns to ordinary beacons, or its watches would stay stale for up to
// a slow period.
func (v *leaderView) noteSilence(disconnected bool) {
	v.silent = true
	if disconnected {
		v.mayHaveGap, v.slowUntil = true, time.Time{}
	}
}

// noteReconnect records a new connection, which starts with ordinary beacons.
func (v *leaderView) noteReconnect(now time.Time) {
	v.reconnectedAt, v.catchingUp, v.slowUntil, v.lag = now, false, time.Time{}, 0
}

// noteCatchingUp records that every watch has been asked to resync for that reconnect.
func (v *leaderView) noteCatchingUp() { v.catchingUp = v.reconnectedAt.After(v.lastAt) }

// heard reports whether beacons are arriving.
func (v *leaderView) heard() bool { return !v.silent && v.last.Cluster != "" }

// leads reports whether the last beacon is recent and has arrived on the current connection.
func (v *leaderView) leads(now time.Time) bool {
	return !v.reconnectedAt.After(v.lastAt) && !now.After(v.silentAt())
}

// leaderChanged reports whether the leader of a term has been replaced since the given time. A
// client that has just reconnected learns late of a leader that was already there.
func (v *leaderView) leaderChanged(term uint64, since time.Time) bool {
	return term > 0 && v.last.Term > term && !v.termBegan.Before(since)
}

// silentAt returns when the watches become stale unless a beacon arrives first.
func (v *leaderView) silentAt() time.Time {
	return later(later(v.lastAt, v.slowUntil), v.reconnectedAt).Add(maxSilence)
}

// nextCheck returns when to check the watches and the connection unless a beacon arrives first.
// slack is that of the [congestion.Estimator].
func (v *leaderView) nextCheck(now time.Time, slack time.Duration) time.Time {
	silent := v.silentAt()
	next := now.Add(protocol.BeaconPeriod)
	if silent.After(now) {
		next = sooner(now, now.Add(maxSilence), silent) // the other checks do not wait for a slow beacon
	}
	next = sooner(now, next, v.slowUntil)       // to return to ordinary beacons
	return sooner(now, next, silent.Add(slack)) // to ping the server
}

// subscriptions returns which beacons the client needs. hasSlow is true if it subscribes to slow
// ones now.
//
// Every connection starts with ordinary beacons, and adds the slow ones while the leader offers
// them. It drops the ordinary ones only after a slow one has arrived, so it misses nothing if the
// user may not receive those. If the next one is half a period late, it returns to ordinary beacons
// before the watches become stale, because the new leader may be of a release without slow beacons.
// See ADR 48.
func (v *leaderView) subscriptions(now time.Time, hasSlow bool) (ordinary, slow bool) {
	return !v.slowSuffices(now), v.slowPeriod > 0 || v.handingOver && hasSlow
}

func (v *leaderView) slowSuffices(now time.Time) bool { return now.Before(v.slowUntil) }

// sameBeacon reports whether a and b are one beacon, possibly from different subjects.
func sameBeacon(a, b *protocol.Beacon) bool {
	return a.Cluster == b.Cluster && a.Term == b.Term && a.Seq == b.Seq && a.Age == b.Age
}

// termStart returns the latest time at which the sender of a beacon can have started to publish.
func termStart(b *protocol.Beacon, arrived time.Time) time.Time {
	return arrived.Add(-time.Duration(b.Age) * time.Millisecond)
}

// sooner returns deadline if it lies between now and next, and otherwise next. A deadline that has
// passed needs no more checks, which would only add to the load that made it pass.
func sooner(now, next, deadline time.Time) time.Time {
	if deadline.After(now) && deadline.Before(next) {
		return deadline
	}
	return next
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
