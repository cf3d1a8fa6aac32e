package proposer

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
)

// pausable runs [Term.Expire], and stalls it as a pause of the process or a hung disk would: the
// clock runs, and the loop does not.
type pausable struct {
	*leader
	gate *stallGate
}

func (l pausable) has(key string) bool {
	synctest.Wait()
	_, err := l.o.Machine.Get(key)
	return err == nil
}

func (l pausable) want(key string, exists bool) {
	l.t.Helper()
	if l.has(key) != exists {
		l.t.Fatalf("at %v, the key %s exists: %v, want %v", l.Time(), key, !exists, exists)
	}
}

func (l pausable) put(key string, ttl time.Duration) {
	l.t.Helper()
	wantError(l.t, "the put of "+key, l.write(expiring(key, ttl)), nil)
}

func (l pausable) renew(key string, ttl time.Duration) {
	l.t.Helper()
	wantError(l.t, "the renewal of "+key, l.write(fsm.Command{Op: fsm.CommandRenew, Key: key, TTL: ttl}), nil)
}

func (l pausable) stall(d time.Duration) {
	synctest.Wait()
	resume := make(chan struct{})
	l.gate.set(resume)
	time.Sleep(d)
	l.gate.set(nil)
	close(resume)
	synctest.Wait()
}

// stallGate is a context whose Err blocks during a stall. Expire calls that in each round.
type stallGate struct {
	context.Context
	mu     sync.Mutex
	resume chan struct{}
}

func (g *stallGate) set(resume chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.resume = resume
}

func (g *stallGate) Err() error {
	g.mu.Lock()
	resume := g.resume
	g.mu.Unlock()
	if resume != nil {
		<-resume
	}
	return g.Context.Err()
}

func withPausable(t *testing.T, test func(pausable)) {
	withLeader(t, func(_ *testing.T, l *leader) {
		p := pausable{l, &stallGate{Context: l.over}}
		go l.Expire(p.gate)
		test(p)
	})
}

func TestStallExpiresNoHeldKey(t *testing.T) {
	const ttl = 10 * time.Second
	withPausable(t, func(l pausable) {
		l.put("held", ttl)
		l.put("abandoned", ttl)
		l.put("long", 24*time.Hour)
		began := l.Time()
		l.stall(2 * time.Minute)
		if passed := l.Time() - began; passed != 2*time.Minute {
			l.t.Errorf("the clock has advanced by %v, want 2m", passed)
		}
		l.put("other", time.Hour) // its stamp is past both deadlines
		l.CheckpointClock()
		time.Sleep(ttl - time.Second)
		l.renew("held", ttl)
		l.want("abandoned", true)
		time.Sleep(2 * time.Second)
		l.want("abandoned", false)
		l.want("held", true)

		l.put("new", time.Second) // the grace period of the stall has time left
		time.Sleep(maxGrace)
		l.want("new", false)
		l.put("new", time.Second)
		time.Sleep(time.Second)
		l.want("new", false)
	})
}

func TestGraceIsBounded(t *testing.T) {
	for _, c := range []struct{ ttl, stall, grace time.Duration }{
		{time.Second, time.Minute, minGrace},
		{time.Second, 2 * time.Second, 2 * time.Second},
		{10 * time.Second, 9 * time.Second, 9 * time.Second}, // due only after the stall
		{time.Minute, 2 * time.Minute, maxGrace},
	} {
		withPausable(t, func(l pausable) {
			l.put("k", c.ttl)
			l.stall(c.stall)
			time.Sleep(c.grace - 2*stallPoll)
			l.want("k", true)
			time.Sleep(4 * stallPoll)
			l.want("k", false)
		})
	}
}

func TestRepeatedStallsExpireOnlyAbandonedKeys(t *testing.T) {
	const ttl = 2 * time.Second
	withPausable(t, func(l pausable) {
		l.put("held", ttl)
		l.put("abandoned", ttl)
		for range 5 {
			l.stall(2 * ttl)
			time.Sleep(ttl / 4)
			l.renew("held", ttl)
			time.Sleep(ttl / 4)
		}
		l.want("abandoned", false)
	})
}

// Each stall makes another key due, whose grace period outlasts the time until the next.
func TestRepeatedStallsDoNotStopExpiry(t *testing.T) {
	withPausable(t, func(l pausable) {
		for i := range int(maxPostponed/time.Second) + 1 {
			l.put(fmt.Sprint("k", i), time.Second)
			l.stall(3 * time.Second)
			time.Sleep(time.Second)
		}
		l.want("k0", false)
	})
}

// A write after a stall can take the stored time past the deadlines just before the leader changes.
func TestNextTermInheritsAStall(t *testing.T) {
	withLeader(t, func(_ *testing.T, leader *leader) {
		l := pausable{leader: leader}
		l.put("k", time.Second)
		time.Sleep(time.Minute)
		l.put("other", time.Hour)
		go l.Expire(l.over)
		time.Sleep(inheritedGrace - stallPoll)
		l.want("k", true)
		time.Sleep(2 * stallPoll)
		l.want("k", false)
	})
}

// The log must be written during a grace period, or a disk that hangs again would go unnoticed.
func TestGraceKeepsWritingToTheLog(t *testing.T) {
	withPausable(t, func(l pausable) {
		l.put("k", time.Minute)
		l.stall(2 * time.Minute)
		l.wantEntries(3, func() { time.Sleep(3 * TickPeriod) })
		l.want("k", true)
	})
}
