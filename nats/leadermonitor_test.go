package nats

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestLeaderMonitor checks which beacons are a reason to resync.
func TestLeaderMonitor(t *testing.T) {
	now := time.Now()
	first := protocol.Beacon{Cluster: "c", Term: 3, Seq: 7, After: 6, Published: 100, Resets: 1}
	for _, c := range []struct {
		name     string
		after    time.Duration
		change   func(*protocol.Beacon)
		silent   bool
		lost     bool // the connection was lost during the silence
		ignored  bool // a beacon was ignored during the silence
		cause    string
		replaced bool
		heard    bool // the beacon is accepted, and ends a silence
	}{
		{name: "the next one", change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, heard: true},
		{name: "the same one again", change: func(*protocol.Beacon) {}},
		{name: "one of a connection that the leader had lost", change: func(b *protocol.Beacon) { b.Seq, b.After = 5, 4 }},
		{name: "the first one of the leader's new connection", change: func(b *protocol.Beacon) { b.Seq, b.After = 10, 6 }, heard: true},
		{name: "one is missing", change: func(b *protocol.Beacon) { b.Seq, b.After = 9, 8 }, cause: "a beacon is missing", heard: true},
		{name: "a new leader", change: func(b *protocol.Beacon) { b.Term, b.Seq, b.After, b.Resets = 4, 1, 0, 0 }, cause: "there is a new leader", heard: true},
		{name: "an old leader", change: func(b *protocol.Beacon) { b.Term, b.Resets = 2, 9 }},
		{name: "an old leader after a silence", after: restoredAfter - time.Millisecond, change: func(b *protocol.Beacon) { b.Term = 2 }},
		{name: "an earlier beacon after a silence", after: restoredAfter - time.Millisecond, change: func(b *protocol.Beacon) { b.Seq, b.After = 5, 4 }},
		{name: "the store was restored from earlier files, and the term is the same", after: restoredAfter, change: func(b *protocol.Beacon) { b.Seq, b.After = 1, 0 }, replaced: true, heard: true},
		{name: "the store was restored from earlier files", after: restoredAfter, change: func(b *protocol.Beacon) { b.Term = 2 }, replaced: true, heard: true},
		{name: "a reset", change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7; b.Resets++ }, cause: "the leader may not have published everything", heard: true},
		{name: "the next one after a silence", silent: true, change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, heard: true},
		{name: "the next one after a silence and an interrupted connection", silent: true, lost: true, change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, cause: "beacons have resumed", heard: true},
		{name: "the next one after a silence and an ignored beacon", silent: true, ignored: true, change: func(b *protocol.Beacon) { b.Seq, b.After = 8, 7 }, cause: "beacons have resumed", heard: true},
		{name: "another cluster at the same time", change: func(b *protocol.Beacon) { b.Cluster, b.Term = "d", 1 }},
		{name: "another cluster in its place", after: maxSilence, change: func(b *protocol.Beacon) { b.Cluster, b.Term = "d", 1 }, replaced: true, heard: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := newLeaderMonitor(&Client{})
			if d, replaced := p.observe(first, now); d.cause != "" || replaced {
				t.Fatalf("observe(the first beacon) = %+v, %v; want no cause and false", d, replaced)
			}
			if c.ignored {
				p.observe(protocol.Beacon{Cluster: "c", Term: 3, Seq: 1}, now)
			}
			if c.silent {
				p.reportSilence("", c.lost)
			}
			b := first
			c.change(&b)
			at := now.Add(max(c.after, time.Millisecond))
			d, replaced := p.observe(b, at)
			if d.cause != c.cause || replaced != c.replaced {
				t.Errorf("observe() = cause %q, replaced %v; want %q, %v", d.cause, replaced, c.cause, c.replaced)
			}
			if heard := p.lastBeaconAt.Equal(at); heard != c.heard {
				t.Errorf("the beacon was accepted: %v; want %v", heard, c.heard)
			}
		})
	}
}

// TestBeaconMissedBeforeReconnect checks that a client that missed a beacon while reconnecting waits a whole period
// for the next one before its watches become stale.
func TestBeaconMissedBeforeReconnect(t *testing.T) {
	m := newLeaderMonitor(&Client{})
	now := time.Now()
	m.observe(protocol.Beacon{Cluster: "c", Term: 1, Seq: 1}, now.Add(-protocol.BeaconPeriod))
	m.reconnectedAt = time.Now()
	if at := m.silentAt(); at.Before(now.Add(maxSilence)) {
		t.Errorf("the watches become stale %v after the reconnect, want at least %v", at.Sub(now), maxSilence)
	}
}

// TestReconnectBeforeTheMonitorRuns checks that a loss is reported if the connection is replaced
// after the monitor has subscribed, but before its goroutine runs.
func TestReconnectBeforeTheMonitorRuns(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	proxy := faultnet.NewLink(t, broker.Addr().String())
	w := newTestWatch(t, 100)
	w.mode = newRawMode(w)
	w.client.o.Conn = natstest.Dial(t, proxy.URL(), ClientConn()...)
	w.client.watches[w] = struct{}{}
	monitor := w.client.monitor
	if err := monitor.subscribe(); err != nil {
		t.Fatal(err)
	}
	proxy.Cut()
	wait.Eventually(t, "the client has reconnected", func() bool { return w.client.o.Conn.Stats().Reconnects == 1 })
	running, cancel := context.WithCancel(ctx)
	monitor.cancel = cancel
	monitor.wg.Go(func() { monitor.watchConnection(running) })
	t.Cleanup(monitor.stop)
	wait.Eventually(t, "the loss is reported", func() bool { return w.Stats().Losses == 1 })
	if u, ok, err := w.take(); !ok || u.Kind != Lost || u.Cause != "the connection was lost" {
		t.Errorf("the first update is %+v, %v; want Lost because the connection was lost", u, err)
	}
}

// TestSilenceIsNoticedInTime checks that watches stay fresh while beacons arrive, and become stale within two seconds
// of the last one, even if another check falls in between.
func TestSilenceIsNoticedInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTestWatch(t, 1)
		w.client.watches[w] = struct{}{}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		m := w.client.monitor
		beat := func(n uint64) {
			m.observe(protocol.Beacon{Cluster: "c", Term: 1, Seq: n, After: n - 1}, time.Now())
			timing.Wake(m.beaconArrived)
		}
		beat(1)
		m.wg.Go(func() { m.checkWatches(ctx) })
		verify := func(at time.Time) {
			w.mu.Lock()
			defer w.mu.Unlock()
			w.resync.verifyAt = at
		}
		for n := range uint64(5) {
			time.Sleep(protocol.BeaconPeriod) // of the test's own clock
			verify(time.Now().Add(9 * protocol.BeaconPeriod / 10))
			beat(n + 2)
		}
		time.Sleep(protocol.BeaconPeriod)
		synctest.Wait()
		verify(time.Time{}) // it has verified
		if got := w.taken(); len(got) > 0 {
			t.Errorf("the consumer received %q while beacons were arriving, want nothing", got)
		}
		time.Sleep(protocol.BeaconPeriod)
		synctest.Wait()
		if got := w.taken(); !slices.Equal(got, []string{"stale"}) {
			t.Errorf("two seconds after the last beacon the consumer received %q, want stale", got)
		}
		cancel()
		m.wg.Wait()
	})
}

// TestThawedWatchResyncs: the beacons of a process that has not been running may be old, although none is missing.
func TestThawedWatchResyncs(t *testing.T) {
	t.Parallel()
	l := startFakeLeader(t, 0)
	l.watch()
	l.until(Synced)
	for u := (Update{}); u.Cause != frozenCause; l.until(Fresh) { // on a busy host, the watch may be stale for another reason
		l.c.monitor.checkDue.Store(new(time.Time))
		u = l.until(Stale)
	}
}

// TestThawedMirrorIsStaleAtTheFirstRead: a reader may run before the goroutines that notice the freeze.
func TestThawedMirrorIsStaleAtTheFirstRead(t *testing.T) {
	t.Parallel()
	l := startFakeLeader(t, 0)
	m, err := l.c.Mirror(l.ctx, "bank.*")
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	isCurrent := func() bool {
		<-l.beat.C
		l.beacon()
		return m.Stale() == nil
	}
	wait.Eventually(t, "the mirror is current", isCurrent)
	l.c.mu.Lock() // keeps the monitor from notifying the watch
	l.c.monitor.checkDue.Store(new(time.Time))
	err = m.Stale()
	l.c.mu.Unlock()
	if err == nil {
		t.Error("the mirror is current right after the thaw")
	}
	wait.Eventually(t, "the mirror is current again", isCurrent)
}

// TestOverloadIsNotAFreeze: a client that is late while another one keeps running does not resync. If none has run, all do.
func TestOverloadIsNotAFreeze(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		late, punctual := newTestWatch(t, 1).client.monitor, newTestWatch(t, 1).client.monitor
		late.checkFrozen()
		for range 10 {
			time.Sleep(protocol.BeaconPeriod)
			punctual.checkFrozen()
		}
		late.checkFrozen()
		if got := late.thaws.Load(); got != 0 {
			t.Fatalf("a late client counted %d freezes while the process was running, want 0", got)
		}
		time.Sleep(frozenAfter + time.Millisecond)
		for i, m := range []*leaderMonitor{punctual, late, punctual} {
			m.checkFrozen()
			if got := m.thaws.Load(); got != 1 {
				t.Errorf("check %d after a freeze: the client has counted %d freezes, want 1", i+1, got)
			}
		}
	})
}
