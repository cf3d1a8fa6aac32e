package lastgood

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// mirrorAt returns a mirror without keys. It is stale until fresh is closed, unless fresh is nil.
func mirrorAt(ctx context.Context, revision uint64, fresh <-chan struct{}) (*fanout.Mirror, error) {
	return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
		if fresh != nil {
			w.Stale(errors.New("no leader"))
		}
		w.Commit(revision)
		select {
		case <-fresh:
			w.Stale(nil)
		case <-ctx.Done():
		}
		<-ctx.Done()
		return nil
	})
}

// startFrom starts with a file at revision 10.
func startFrom(t *testing.T, open func(context.Context, func()) (*fanout.Mirror, error)) *fanout.Mirror {
	t.Helper()
	s := Source{Open: open, Cluster: func() string { return "c" }, Patience: Patience, Log: slog.New(slog.DiscardHandler)}
	m, _, err := s.Mirror(t.Context(), &Snapshot{State: stateAt(10, "app.a"), Cluster: "c"}, func(error) bool { return true })
	must(t, err)
	t.Cleanup(m.Close)
	return m
}

func wantMirror(t *testing.T, m *fanout.Mirror, revision uint64, stale bool) {
	t.Helper()
	if got := m.State().Revision(); got != revision || (m.Stale() != nil) != stale {
		t.Fatalf("the mirror is at revision %d, and Stale = %v; want revision %d, stale %v", got, m.Stale(), revision, stale)
	}
}

func TestSlowLoadIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wantMirror(t, startFrom(t, func(ctx context.Context, progress func()) (*fanout.Mirror, error) {
			for range 30 {
				time.Sleep(700 * time.Millisecond)
				progress()
			}
			return mirrorAt(ctx, 11, nil)
		}), 11, false)
	})
}

func TestOlderKeysWinOnlyOnceConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fresh := make(chan struct{})
		m := startFrom(t, func(ctx context.Context, _ func()) (*fanout.Mirror, error) { return mirrorAt(ctx, 5, fresh) })
		time.Sleep(time.Minute)
		wantMirror(t, m, 10, true)
		close(fresh)
		time.Sleep(time.Second)
		wantMirror(t, m, 5, false)
	})
}

func TestErrorAfterTheStartIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		denied, began := errors.New("denied"), time.Now()
		m := startFrom(t, func(ctx context.Context, _ func()) (*fanout.Mirror, error) {
			time.Sleep(2 * Patience)
			if time.Since(began) < time.Minute {
				return nil, denied
			}
			return mirrorAt(ctx, 11, nil)
		})
		time.Sleep(time.Minute / 2)
		if err := m.Stale(); !errors.Is(err, denied) {
			t.Errorf("Stale = %v, want the source's error", err)
		}
		time.Sleep(time.Minute)
		wantMirror(t, m, 11, false)
	})
}
