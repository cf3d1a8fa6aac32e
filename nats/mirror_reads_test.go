package nats

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

var errBadValue = errors.New("a value is bad")

// scriptedMirror is a mirror of the keys a and b, whose feed the test drives. It rejects the value
// "bad", and takes a minute for the value "slow". It is for use with synctest.
type scriptedMirror struct {
	*ReportingMirror
	t        *testing.T
	steps    chan func(*fanout.MirrorWriter)
	revision uint64
	inApply  atomic.Value // what Get last returned for a inside apply
}

func newScriptedMirror(t *testing.T) *scriptedMirror {
	s := &scriptedMirror{t: t, steps: make(chan func(*fanout.MirrorWriter)), revision: 1}
	source := fedSource(func(ctx context.Context, w *fanout.MirrorWriter) error {
		w.Apply(&fanout.Event{Op: fanout.Put, Key: "a", Value: []byte("1"), Revision: 1})
		w.Apply(&fanout.Event{Op: fanout.Put, Key: "b", Value: []byte("1"), Revision: 1})
		w.Commit(1)
		for {
			select {
			case step := <-s.steps:
				step(w)
			case <-ctx.Done():
				return nil
			}
		}
	})
	var opened atomic.Pointer[ReportingMirror]
	m, err := OpenMirror(t.Context(), source, ">", func(state *fanout.State) error {
		if m := opened.Load(); m != nil {
			value, _ := m.Get("a")
			s.inApply.Store(string(value))
		}
		switch value, _ := state.Get("a"); string(value) {
		case "bad":
			return errBadValue
		case "slow":
			time.Sleep(time.Minute)
		}
		return nil
	}, MirrorOptions{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	opened.Store(m)
	s.ReportingMirror = m
	return s
}

func (s *scriptedMirror) do(step func(*fanout.MirrorWriter)) {
	s.steps <- step
	synctest.Wait()
}

func (s *scriptedMirror) change(op fanout.Op, key, value string) {
	s.revision++
	s.do(func(w *fanout.MirrorWriter) {
		w.Apply(&fanout.Event{Op: op, Key: key, Value: []byte(value), Revision: s.revision, Time: time.Now()})
		w.Commit(s.revision)
	})
}

func (s *scriptedMirror) want(a string, stale error) {
	s.t.Helper()
	if got, _ := s.Get("a"); string(got) != a || !errors.Is(s.Stale(), stale) {
		s.t.Errorf("a is %q, and Stale = %v; want %q and %v", got, s.Stale(), a, stale)
	}
}

// TestChangesSkipRejectedStates: the events lead from one accepted state to the next, and still tell
// an expiry from a deletion, even if the loop starts after it.
func TestChangesSkipRejectedStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newScriptedMirror(t)
		m.change(fanout.Put, "a", "bad")
		m.change(fanout.Expire, "b", "")
		next, stop := iter.Pull(m.Changes(t.Context()))
		defer stop()
		wantNext := func(want ...string) {
			t.Helper()
			changes, _ := next()
			var got []string
			for _, e := range changes {
				got = append(got, fmt.Sprintf("%d %v %s=%s, was %s", e.Revision, e.Op, e.Key, e.Value, e.PrevValue))
			}
			if !slices.Equal(got, want) {
				t.Errorf("Changes yielded %q, want %q", got, want)
			}
		}
		wantNext("1 put a=1, was ", "1 put b=1, was ")
		m.change(fanout.Put, "c", "never accepted")
		m.change(fanout.Delete, "c", "")
		m.change(fanout.Put, "a", "2")
		wantNext("3 expire b=, was 1", "6 put a=2, was 1")
		m.change(fanout.Delete, "a", "")
		m.Close()
		wantNext("7 delete a=, was 2")
		wantNext()
	})
}

func TestReadsInsideApplyShowThePreviousState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newScriptedMirror(t)
		for _, value := range []string{"bad", "2"} {
			if m.change(fanout.Put, "a", value); m.inApply.Load() != "1" {
				t.Errorf("while apply got %s, Get returned %v; want 1", value, m.inApply.Load())
			}
		}
		m.want("2", nil)
	})
}

// TestAcceptedRevisionAdvances: writes to other keys advance it, but not past a rejection.
func TestAcceptedRevisionAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := newScriptedMirror(t)
		m.revision = 5
		m.do(func(w *fanout.MirrorWriter) { w.Commit(5) })
		m.change(fanout.Put, "a", "bad")
		m.do(func(w *fanout.MirrorWriter) { w.Commit(9) })
		if got := m.State().Revision(); got != 5 {
			t.Errorf("the revision is %d, want 5", got)
		}
		for revision, want := range map[uint64]error{5: nil, 6: errBadValue, 9: errBadValue} {
			if err := m.Wait(t.Context(), revision); !errors.Is(err, want) {
				t.Errorf("Wait(%d) = %v, want %v", revision, err, want)
			}
		}
	})
}

// TestAcceptedUntilTheFirstChange: revisions that no commit names belong to other keys, unless the
// next commit is a difference, which may hide changes.
func TestAcceptedUntilTheFirstChange(t *testing.T) {
	for name, c := range map[string]struct {
		changes  func(*scriptedMirror)
		accepted uint64
	}{
		"an event": {func(m *scriptedMirror) {
			m.revision = 5
			m.change(fanout.Put, "a", "bad")
		}, 5},
		"while apply is busy": {func(m *scriptedMirror) {
			m.change(fanout.Put, "a", "slow")
			m.revision = 5
			m.change(fanout.Delete, "b", "")
			m.revision = 8
			m.change(fanout.Put, "a", "bad")
		}, 5},
		"a difference": {func(m *scriptedMirror) {
			m.revision = 5
			m.do(func(w *fanout.MirrorWriter) { w.CaughtUp(6) })
			m.change(fanout.Put, "a", "bad")
		}, 1},
		"a reload": {func(m *scriptedMirror) {
			m.revision = 5
			m.do((*fanout.MirrorWriter).Restart)
			m.change(fanout.Put, "a", "bad")
		}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := newScriptedMirror(t)
				c.changes(m)
				for revision := m.revision; revision > 0; revision-- {
					if err := m.Wait(t.Context(), revision); (err == nil) != (revision <= c.accepted) {
						t.Errorf("Wait(%d) = %v; want success up to revision %d", revision, err, c.accepted)
					}
				}
				if got := m.State().Revision(); got != c.accepted {
					t.Errorf("the revision is %d, want %d", got, c.accepted)
				}
			})
		})
	}
}

// TestStaleWhileReadsWaitForApply: the source is current, but the reads are not.
func TestStaleWhileReadsWaitForApply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, outage := newScriptedMirror(t), errors.New("outage")
		var reasons []error
		go func() {
			for why := range m.Staleness(t.Context()) {
				reasons = append(reasons, why)
			}
		}()
		m.change(fanout.Put, "a", "slow")
		m.want("1", nil)
		time.Sleep(maxApplyTime + time.Second)
		m.want("1", errSlowApply)
		time.Sleep(time.Minute)
		m.want("slow", nil)

		m.change(fanout.Put, "a", "2")
		m.do(func(w *fanout.MirrorWriter) { w.Stale(outage) })
		m.change(fanout.Put, "a", "slow")
		m.do(func(w *fanout.MirrorWriter) { w.Stale(nil) })
		m.want("2", outage)
		time.Sleep(2 * time.Minute)
		m.want("slow", nil)
		if synctest.Wait(); !slices.Equal(reasons, []error{nil, errSlowApply, nil, outage, nil}) {
			t.Errorf("Staleness yielded %v", reasons)
		}
	})
}
