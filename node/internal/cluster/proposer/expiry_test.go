package proposer

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// A write that was stamped in an earlier term of this leader must not change the cluster's time.
func TestStampFromEarlierTermIsRejected(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		older := l.NewTerm(t.Context())
		older.Begin(l.number - 1)
		older.SetTime(time.Hour)
		wantError(t, "Write", errorOf(older.Write(t.Context(), "caller", expiring("k", time.Minute))), errs.ErrNotLeader)
		wantError(t, "recordTime", older.recordTime(), errs.ErrNotLeader)
		if now := l.o.Machine.Time(); now >= time.Hour {
			t.Errorf("cluster time = %v, want less than an hour", now)
		}
	})
}

func TestExpireWritesOnlyWhileKeysHaveATTL(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		const ttl = 2*TickPeriod + TickPeriod/2
		go l.Expire(l.over)
		wantError(t, "a put", l.write(expiring("k", ttl)), nil)
		l.wantEntries(2, func() { time.Sleep(ttl - 1) })
		wantError(t, "a get just before the expiry", errorOf(l.o.Machine.Get("k")), nil)
		l.wantEntries(1, func() { time.Sleep(time.Nanosecond) })
		wantError(t, "a get at the expiry", errorOf(l.o.Machine.Get("k")), fsm.ErrNotFound)
		l.wantEntries(0, func() { time.Sleep(time.Minute) })
	})
}

func TestNextTermContinuesTheTime(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		l.wantEntries(0, l.CheckpointClock) // no key depends on the time yet
		wantError(t, "a put", l.write(expiring("k", time.Hour)), nil)
		time.Sleep(TickPeriod / 2)
		l.CheckpointClock()
		want := l.Time()
		time.Sleep(time.Minute) // without a leader
		next := l.NewTerm(t.Context())
		next.Begin(l.number + 1)
		if got := next.Time(); got != want {
			t.Errorf("the next term starts at %v, want %v", got, want)
		}
	})
}
