package connection

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/network/natserr"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Watches is all that a [Monitor] knows of a client's watches. Only the goroutine of [Monitor.Run]
// calls it.
type Watches interface {
	// Leader returns what the beacons show now.
	Leader() Leader
	// Subjects returns a new slice of the distinct subjects that the watches cannot do without.
	Subjects() []string
	// KeepsKeys reports whether a watch keeps keys that the cluster lacks.
	KeepsKeys() bool

	// Each check calls one of these three, according to what it found when it began.
	Disconnected()
	Reconnected()           // to a new connection, so events were probably lost
	Connected(bundles bool) // to the same one; false if the server may have revoked a subscription to bundles of events

	// Revoked reports that the server has ended a subscription. subjects includes the earlier ones
	// that are still revoked.
	Revoked(subjects []string)
	// Poll asks the watches to request their changes, because a subscription is still revoked.
	Poll()
}

// Leader is what a client knows from the leader's beacons.
type Leader struct {
	Reachable    bool      // beacons arrive on the current connection
	SilentAt     time.Time // when the next one is overdue
	SlowSuffices bool      // the client uses only the beacons with the longer period
}

// Monitor detects a replaced, closed or dead connection. It also detects subscriptions that the
// NATS server has revoked in a configuration reload. If a later reload allows one again, neither
// the server nor nats.go restores it on the same connection.
type Monitor struct {
	c       *Conn
	watches Watches
	maxPoll time.Duration // limits the pause between two probes, each of which calls Watches.Poll
	number  uint64        // of the connection at the last check

	examined  error          // the connection's last error that was examined
	revoked   []string       // subjects
	nextProbe time.Time      // of those
	backoff   timing.Backoff // between probes
	noBundles bool           // a denied subscription may have been one to bundles
}

// NewMonitor returns a monitor that reports everything from now on, even if it runs later. Call it
// before the watches subscribe.
func (c *Conn) NewMonitor(watches Watches, maxPoll time.Duration) *Monitor {
	return &Monitor{c: c, watches: watches, maxPoll: maxPoll, number: c.Number(), examined: c.nc.LastError()}
}

// Run checks the connection when its status changes and when wake is signaled. It has no timer, so
// signal wake after each beacon and while beacons are overdue. It returns nil when ctx ends, or
// [nats.ErrConnectionClosed].
func (m *Monitor) Run(ctx context.Context, wake chan struct{}) error {
	c := m.c
	status := c.nc.StatusChanged(nats.CONNECTED, nats.RECONNECTING, nats.CLOSED)
	defer c.nc.RemoveStatusListener(status)
	timing.Wake(wake) // the connection may have been replaced before
	var probed time.Time
	search := clusterid.Search{FirstStay: firstStay}
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-status: // only a hint: the channel drops changes if it is full
		case <-wake:
		}
		if c.nc.IsClosed() {
			return nats.ErrConnectionClosed
		}
		if !c.nc.IsConnected() { // first, because Number also counts connections on which the login has failed
			m.watches.Disconnected()
		} else if n := c.Number(); n != m.number {
			m.number, m.revoked, m.noBundles = n, nil, false // nats.go has renewed all subscriptions
			m.watches.Reconnected()
		} else {
			m.checkRevoked(ctx)
			m.watches.Connected(!m.noBundles)
			if search.Due(time.Now(), m.watches.KeepsKeys() || c.refused()) {
				c.maybeLeave(wrongCluster, 0)
			}
		}
		if m.watches.Leader().Reachable {
			c.rememberServers(time.Now())
		} else {
			c.maybeLeave(partitioned, 0)
		}
		if timeout, due := c.o.Congestion.PingDue(m.watches.Leader().SilentAt, probed); due {
			c.Suspect(timeout)
			probed = time.Now()
		}
	}
}

// checkRevoked looks for revoked subscriptions, and for those that are allowed again.
func (m *Monitor) checkRevoked(ctx context.Context) {
	if last := m.c.nc.LastError(); last != m.examined {
		m.examined = last
		if action, subject := natserr.Denied(last); action == natserr.Subscribe { // nats.go knows only the last one of several
			optional := isInbox(subject) || subject == m.c.o.Subjects.SlowBeacon() && !m.watches.Leader().SlowSuffices // see findInbox
			m.noBundles = m.noBundles || !optional
			m.examine(ctx, subject)
		}
	}
	if len(m.revoked) == 0 || time.Now().Before(m.nextProbe) {
		return
	}
	refused, err := m.c.deniedSubjects(ctx, m.revoked)
	m.examined = m.c.nc.LastError()
	if err == nil && len(refused) < len(m.revoked) {
		m.renew()
		return
	}
	m.nextProbe = time.Now().Add(m.backoff.Next(protocol.BeaconPeriod, max(m.maxPoll, protocol.BeaconPeriod)))
	m.watches.Poll()
}

// renew makes the client reconnect, which renews all subscriptions.
func (m *Monitor) renew() {
	m.revoked = nil
	m.c.maybeLeave(allowedAgain, 0)
}

// maxProbedSubjects limits how many other subjects are probed after one was denied.
const maxProbedSubjects = 100

// examine finds out which subscriptions were revoked, after the NATS server denied subject.
func (m *Monitor) examine(ctx context.Context, subject string) {
	ended, others := m.revoked, m.watches.Subjects()
	if slices.Contains(others, subject) && !slices.Contains(ended, subject) {
		ended = append(slices.Clip(ended), subject)
	}
	others = slices.DeleteFunc(others, func(s string) bool { return slices.Contains(ended, s) })
	refused, err := m.c.deniedSubjects(ctx, append(slices.Clip(ended), others[:min(len(others), maxProbedSubjects)]...))
	m.examined = m.c.nc.LastError()
	for _, s := range ended {
		switch {
		case slices.Contains(refused, s):
		case err != nil: // the next check asks again
			refused = append(refused, s)
		default: // it is allowed again already
			m.renew()
			return
		}
	}
	if len(m.revoked) == 0 {
		m.nextProbe = time.Now()
		m.backoff.Reset()
	}
	if m.revoked = refused; len(refused) > 0 {
		m.watches.Revoked(refused)
	}
}
