package lastgood

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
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
	s := Source{Open: open, Cluster: func() string { return "c" }, Timeout: StartTimeout, Log: slog.New(slog.DiscardHandler)}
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
			time.Sleep(2 * StartTimeout)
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

// TestKeysAreNotTakenForThoseOfTheNextCluster: a client learns the ID of the right cluster before its mirror shows that
// cluster's keys. Until then, the mirror still shows the empty one.
func TestKeysAreNotTakenForThoseOfTheNextCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var found atomic.Bool
		s := Source{
			Open: func(ctx context.Context, _ func()) (*fanout.Mirror, error) {
				if found.Load() {
					return mirrorAt(ctx, 11, nil)
				}
				return mirrorAt(ctx, 1, nil)
			},
			Cluster: func() string {
				if found.Load() {
					return "right"
				}
				return "empty"
			},
			LookElsewhere: func() { found.Store(true) },
			Timeout:       StartTimeout,
			Log:           slog.New(slog.DiscardHandler),
		}
		m, _, err := s.Mirror(t.Context(), &Snapshot{State: stateAt(10, "app.a"), Cluster: "right"}, func(error) bool { return true })
		must(t, err)
		defer m.Close()
		time.Sleep(time.Minute)
		wantMirror(t, m, 11, false)
	})
}

// TestKeysThatArriveAfterACancelAreDropped: nothing has checked whether they may replace the saved ones.
func TestKeysThatArriveAfterACancelAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := Source{Cluster: func() string { return "empty" }, Timeout: StartTimeout}
		s.Open = func(ctx context.Context, _ func()) (*fanout.Mirror, error) {
			<-ctx.Done()
			return mirrorAt(context.WithoutCancel(ctx), 1, nil)
		}
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		m, _, err := s.Mirror(ctx, &Snapshot{State: stateAt(10, "app.a"), Cluster: "right"}, func(error) bool { return true })
		m.Close() // accepts nil
		if m != nil || !errors.Is(err, context.Canceled) {
			t.Errorf("Mirror returned the error %v, want only that of the context", err)
		}
	})
}
