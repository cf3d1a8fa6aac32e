package nats

import (
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats/protocol"
)

// chooseBeacons subscribes to the beacons that the client needs now. Only watchConnection calls it.
//
// Every connection starts with ordinary beacons, and adds the slow ones while the leader offers them. It drops the ordinary
// ones only after a slow one has arrived, so it misses nothing if the user may not receive those. If the next one is half a
// period late, it returns to ordinary beacons before the watches become stale, because the new leader may be of a release
// without slow beacons. See ADR 48.
func (l *leaderMonitor) chooseBeacons() {
	subjects := l.c.o.Subjects
	l.setSubscribed(&l.sub, subjects.Beacon(), !l.slowSuffices())
	l.mu.Lock()
	handingOver := l.handingOver
	l.mu.Unlock()
	l.setSubscribed(&l.slowSub, subjects.SlowBeacon(), l.slowPeriod.Load() > 0 || handingOver && l.slowSub != nil)
}

// setSubscribed starts or ends a subscription to beacons. After a failure, the next check tries again.
func (l *leaderMonitor) setSubscribed(sub **nats.Subscription, subject string, wanted bool) {
	switch {
	case wanted && *sub == nil:
		*sub, _ = l.c.o.Conn.ChanSubscribe(subject, l.beacons)
	case !wanted && *sub != nil:
		(*sub).Unsubscribe() // fails only if the connection is closed
		*sub = nil
	}
}

// notePeriod records the period that a beacon offers, unless the beacon was ignored. slow is true if it came on the slow
// subject.
func (l *leaderMonitor) notePeriod(b protocol.Beacon, slow bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if now := time.Now(); b.Cluster != l.lastBeacon.Cluster && now.Before(l.slowUntil) {
		l.slowUntil = now // ordinary beacons show sooner whether the other cluster has replaced the known one
	}
	if !sameBeacon(b, l.lastBeacon) {
		return
	}
	period := time.Duration(b.Period) * time.Millisecond
	if period <= protocol.BeaconPeriod || period > l.c.o.Verify { // verifications cannot be more current than beacons
		period = 0
	}
	l.slowPeriod.Store(int64(period))
	l.handingOver = slow && period == 0
	if period == 0 {
		l.slowUntil = time.Time{}
	} else if slow {
		l.slowUntil = l.lastBeaconAt.Add(period * 3 / 2)
	}
}

// sameBeacon reports whether a and b are one beacon, possibly from different subjects.
func sameBeacon(a, b protocol.Beacon) bool {
	return a.Cluster == b.Cluster && a.Term == b.Term && a.Seq == b.Seq && a.Age == b.Age
}

// distrustSlow returns to ordinary beacons until the next slow one, because the connection was lost. Otherwise the watches
// would stay stale for up to a period.
func (l *leaderMonitor) distrustSlow() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slowUntil = time.Time{}
}

// slowDeadline returns until when slow beacons suffice.
func (l *leaderMonitor) slowDeadline() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.slowUntil
}

func (l *leaderMonitor) slowSuffices() bool { return time.Now().Before(l.slowDeadline()) }

// extraLag returns how much older the last beacon may be because of slow beacons.
func (l *leaderMonitor) extraLag() time.Duration {
	return max(0, time.Duration(l.slowPeriod.Load())-protocol.BeaconPeriod)
}
