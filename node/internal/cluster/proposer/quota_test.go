package proposer

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
)

func TestOnlyTheRestartKeyExceedsTheQuota(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		l.o.Quota = fsm.NewQuota(l.o.Machine, 1, nil)
		wantError(t, "another key", l.write(expiring("k", time.Minute)), fsm.ErrQuotaExceeded)
		wantError(t, "a put without a TTL", l.write(putOf(l.o.RestartKey, 0)), fsm.ErrQuotaExceeded)
		turn := expiring(l.o.RestartKey, time.Minute)
		turn.Value = make([]byte, maxRestartValue+1)
		wantError(t, "a large value", l.write(turn), fsm.ErrQuotaExceeded)
		turn.Value = turn.Value[:maxRestartValue]
		wantError(t, "a short value with a TTL", l.write(turn), nil)
	})
}

func TestFullStoreIsLoggedOnceAMinute(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		var log strings.Builder
		l.o.Logger = slog.New(slog.NewTextHandler(&log, nil))
		for range 4 {
			wantError(t, "a put", l.write(putOf("k", testQuota)), fsm.ErrQuotaExceeded)
			l.o.Life.AwaitCalls()
			time.Sleep(30 * time.Second)
		}
		if got := strings.Count(log.String(), "the store is full"); got != 2 {
			t.Errorf("got %d warnings in two minutes, want 2:\n%s", got, &log)
		}
	})
}

// TestKeptTTLCountsForTheMargin: a full prefix admits small keys that expire soon.
func TestKeptTTLCountsForTheMargin(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		wantError(t, "a put", l.write(expiring("lease", time.Minute)), nil)
		wantError(t, "a put", l.write(putOf("permanent", 0)), nil)
		for key, want := range map[string]time.Duration{"lease": time.Minute, "permanent": 0, "missing": 0} {
			if got := l.withKeptTTL(fsm.Command{Op: fsm.CommandPut, Key: key, KeepTTL: true}).TTL; got != want {
				t.Errorf("a put of %s counts with the TTL %v, want %v", key, got, want)
			}
		}
	})
}
