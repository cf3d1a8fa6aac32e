package mirror

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// fakeNode is a source without keys. It is for use with synctest.
type fakeNode struct {
	cluster  string
	revision uint64
	fresh    chan struct{} // unless it is nil, mirrors are stale until it is closed
	fail     chan error    // ends a mirror
}

func (n fakeNode) open(ctx context.Context) (*fanout.Mirror, error) {
	return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
		if n.fresh != nil {
			w.Stale(errors.New("no leader"))
		}
		w.SetClusterID(n.cluster)
		w.Commit(n.revision)
		for fresh := n.fresh; ; fresh = nil {
			select {
			case <-fresh:
				w.Stale(nil)
			case err := <-n.fail:
				return err
			case <-ctx.Done():
				return nil
			}
		}
	})
}

// withFile returns a source that falls back to one key at revision 10 of the cluster c.
func withFile(open func(context.Context) (*fanout.Mirror, error)) Source {
	saved := &Snapshot{State: stateAt(10, "app.a"), Cluster: "c"}
	return Source{
		Open: open, Saved: saved, Fallback: func(error) *Snapshot { return saved }, Timeout: StartTimeout,
		Log: func(slog.Level, string) {},
	}
}

func start(t *testing.T, s Source) *Mirror {
	t.Helper()
	m, _, err := s.Mirror(t.Context())
	must(t, err)
	t.Cleanup(m.Close)
	return m
}

func wantMirror(t *testing.T, m *Mirror, revision uint64, stale bool) {
	t.Helper()
	if got := m.Keys().Revision(); got != revision || (m.Stale() != nil) != stale {
		t.Fatalf("the mirror is at revision %d, and Stale = %v; want revision %d, stale %v", got, m.Stale(), revision, stale)
	}
}

func TestSlowLoadIsNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		wantMirror(t, start(t, withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			for range 30 {
				time.Sleep(700 * time.Millisecond)
				Progress(ctx)()
			}
			return fakeNode{cluster: "c", revision: 11}.open(ctx)
		})), 11, false)
	})
}

func TestWaitDoesNotLimitLoading(t *testing.T) {
	for sending, want := range map[time.Duration]error{0: context.DeadlineExceeded, time.Minute: ErrStalled} {
		synctest.Test(t, func(t *testing.T) {
			began, least := time.Now(), time.Second
			s := withFile(func(ctx context.Context) (*fanout.Mirror, error) {
				for ; time.Since(began) < sending; time.Sleep(5 * time.Second) {
					Progress(ctx)()
					least = time.Since(began) + StallTimeout
				}
				<-ctx.Done()
				return nil, context.Cause(ctx)
			})
			s.Wait, s.Fallback = time.Second, func(error) *Snapshot { return nil }
			_, _, err := s.Mirror(t.Context())
			if took := time.Since(began); took < least || took >= least+StartTimeout || !errors.Is(err, want) {
				t.Errorf("the start failed after %v with %v; want %v and %v", took, err, least, want)
			}
		})
	}
}

// TestOlderKeysWinOnlyOnceConfirmed: keys from a node without quorum never replace newer ones.
func TestOlderKeysWinOnlyOnceConfirmed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := fakeNode{cluster: "c", revision: 5, fresh: make(chan struct{})}
		m := start(t, withFile(n.open))
		time.Sleep(time.Minute)
		wantMirror(t, m, 10, true)
		close(n.fresh)
		time.Sleep(time.Minute)
		wantMirror(t, m, 5, false)
	})
}

// TestErrorAfterTheStartIsRetried: the source fails for a while, which is logged once. It comes
// back with an empty cluster, which must not pass for the first one merely because the mirror is
// new.
func TestErrorAfterTheStartIsRetried(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		denied := errors.New("denied")
		var node atomic.Pointer[fakeNode]
		s := withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			if n := node.Load(); n != nil {
				return n.open(ctx)
			}
			time.Sleep(2 * StartTimeout)
			return nil, denied
		})
		var mu sync.Mutex
		var log []string
		s.Log = func(_ slog.Level, text string) {
			mu.Lock()
			defer mu.Unlock()
			log = append(log, fmt.Sprintf("%.48s", text))
		}
		m := start(t, s)
		time.Sleep(time.Minute)
		if err := m.Stale(); !errors.Is(err, denied) {
			t.Errorf("Stale = %v, want the source's error", err)
		}
		node.Store(&fakeNode{cluster: "empty", revision: 20, fail: make(chan error)})
		time.Sleep(time.Minute)
		wantMirror(t, m, 10, true)
		node.Swap(&fakeNode{cluster: "c", revision: 11}).fail <- denied
		time.Sleep(time.Minute)
		wantMirror(t, m, 11, false)
		m.Close()
		mu.Lock() // Close does not wait for the goroutine that logs
		defer mu.Unlock()
		if want := []string{
			"may be out of date: denied", "may be out of date: the last keys are from anoth", "may be out of date: denied",
			"up to date again, at revision 11",
		}; !slices.Equal(log, want) {
			t.Errorf("the log is %q, want %q", log, want)
		}
	})
}

// TestDeletingTheFileAdoptsAnotherCluster: the process that the operator then stops must not write
// the file again.
func TestDeletingTheFileAdoptsAnotherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "keys")
		s := withFile(fakeNode{cluster: "new", revision: 1}.open)
		s.File, _, _ = open(t, path)
		s.File.Save(s.Saved.State, s.Saved.Cluster)
		m := start(t, s)
		must(t, os.Remove(path))
		time.Sleep(time.Minute)
		m.Close()
		s.File.Close()
		if _, err := os.Stat(path); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("Stat = %v, want the file to stay deleted", err)
		}
	})
}

// TestKeysThatArriveAfterACancelAreDropped: the caller has given up, and would never close the
// mirror.
func TestKeysThatArriveAfterACancelAreDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		m, _, err := withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			<-ctx.Done()
			return fakeNode{cluster: "c", revision: 11}.open(context.WithoutCancel(ctx))
		}).Mirror(ctx)
		if m != nil || !errors.Is(err, context.Canceled) {
			t.Errorf("Mirror returned the error %v, want only that of the context", err)
		}
	})
}

// TestCurrentMirrorSleeps: a mirror without news is rarely checked, but it logs an outage and its
// end within a second.
func TestCurrentMirrorSleeps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks atomic.Int64
		stale, logged := make(chan error), make(chan string, 2)
		s := withFile(func(ctx context.Context) (*fanout.Mirror, error) {
			return fanout.NewMirror(ctx, func(ctx context.Context, w *fanout.MirrorWriter) error {
				w.OnStale(func() error {
					checks.Add(1)
					return nil
				})
				w.Commit(10)
				for why := range stale {
					w.Stale(why)
				}
				return fanout.ErrClosed
			})
		})
		s.Saved, s.Log = nil, func(_ slog.Level, text string) { logged <- text }
		start(t, s)
		defer close(stale)
		time.Sleep(2 * checkInterval)
		before := checks.Load()
		time.Sleep(idleInterval / 2)
		if n := checks.Load() - before; n > 0 {
			t.Errorf("the idle mirror was checked %d times, want 0", n)
		}
		for _, step := range []struct {
			why    error
			want   string
			within time.Duration
		}{
			{errors.New("no leader"), "may be out of date: no leader", checkInterval / 2},
			{nil, "up to date again, at revision 10", checkInterval},
		} {
			stale <- step.why
			began := time.Now()
			if got := <-logged; got != step.want || time.Since(began) > step.within {
				t.Errorf("the mirror logged %q after %v, want %q within %v", got, time.Since(began), step.want, step.within)
			}
		}
	})
}

// TestCloseDoesNotWaitForTheLogger: a process can shut down during an outage, although its warning
// is blocked.
func TestCloseDoesNotWaitForTheLogger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := withFile(fakeNode{cluster: "c", revision: 11, fresh: make(chan struct{})}.open)
		logging, unblock := make(chan struct{}), make(chan struct{})
		defer close(unblock)
		s.Log = func(slog.Level, string) {
			close(logging)
			<-unblock
		}
		m := start(t, s)
		<-logging
		var closed atomic.Bool
		go func() {
			m.Close()
			closed.Store(true)
		}()
		synctest.Wait()
		if !closed.Load() {
			t.Error("Close waits for the logger")
		}
	})
}
