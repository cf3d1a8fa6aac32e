package fanout

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// notified reports whether w was notified of every gap. Only then are its events predictable.
func (h *harness) notified(w *Watcher) bool { return w.inner.after >= h.dispatcher.gaps.newest() }

// TestGapWalkModel single-steps a dispatcher with more watchers than fit in one slice. At every
// stage of the walk, gaps open, watchers start, stop and receive, and the state is reset.
func TestGapWalkModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		const slots, watchers = 4, gapSlice + 100
		h := newHarness(t, slots, RegistryOptions{})
		d := h.dispatcher
		var all []*subscriber
		keys := rapid.Map(rapid.IntRange(0, 20), func(i int) string { return fmt.Sprint(i) })
		watch := func(key string) {
			s := &subscriber{want: mailbox{limit: 3}, match: func(k string) bool { return k == key }}
			s.watcher = h.watchKey(t, key, WithBuffer(3))
			all = append(all, s)
		}
		for i := range watchers {
			watch(fmt.Sprint(i % 20))
		}
		read := func() bool {
			events := d.cursor.Poll(make([]*Event, 0, 1))
			d.deliver(events)
			for _, e := range events {
				for _, s := range all {
					s.deliver(e)
				}
			}
			return len(events) > 0
		}
		t.Repeat(map[string]func(*rapid.T){
			"write": func(t *rapid.T) {
				for _, key := range rapid.SliceOfN(keys, 1, 3*slots).Draw(t, "keys") {
					h.push(key)
				}
				h.ring.Flush()
			},
			"reset": func(*rapid.T) {
				h.revision++
				h.ring.Reset(h.revision)
			},
			"read": func(t *rapid.T) {
				for range rapid.IntRange(1, 4).Draw(t, "count") {
					read()
				}
			},
			"slice": func(*rapid.T) { d.reportGaps() },
			"watch": func(t *rapid.T) { watch(keys.Draw(t, "key")) },
			"stop": func(t *rapid.T) {
				i := rapid.IntRange(0, len(all)-1).Draw(t, "watcher")
				all[i].watcher.Stop()
				all[i], all = all[len(all)-1], all[:len(all)-1]
			},
			"take": func(t *rapid.T) {
				if s := rapid.SampledFrom(all).Draw(t, "watcher"); h.notified(s.watcher) {
					s.receive(t)
				}
			},
		})
		for read() {
		}
		for len(d.gaps.list) > 0 {
			d.reportGaps()
		}
		h.wantLen(t, len(all))
		for _, s := range all {
			if !h.notified(s.watcher) {
				t.Fatalf("a walk missed the watcher in slot %d", s.watcher.inner.slot)
			}
			for s.receive(t) {
			}
			s.checkStats(t)
		}
	})
}

// TestResetOnce: a watcher that moves to another slot of the roster while a Reset is being
// delivered receives it once. The watchers at the front are stopped, and those from the end take
// their slots.
func TestResetOnce(t *testing.T) {
	const permanent, passing, resets = 3 * gapSlice, 6 * gapSlice, 300
	h := newHarness(t, 16, RegistryOptions{})
	var stopping []*Watcher
	for range passing {
		stopping = append(stopping, h.watchKey(t, "a"))
	}
	var staying []*Watcher
	for range permanent {
		staying = append(staying, h.watchKey(t, "a", WithBuffer(2*resets)))
	}
	h.run(t)
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		for _, i := range rand.Perm(passing) {
			stopping[i].Stop()
		}
	}()
	for running := true; running || h.revision < resets; {
		select {
		case <-stopped:
			running = false
		default:
		}
		h.revision++
		h.ring.Reset(h.revision)
		for seen := uint64(0); seen < h.revision; { // one at a time, so that none replaces another
			e, err := staying[0].Next(wait.Bounded(t))
			if err != nil {
				t.Fatal(err)
			}
			seen = e.Revision
		}
	}
	h.stop()
	for _, w := range staying[1:] {
		var l ledger
		for _, e := range drain(w) {
			l.add(t, e)
		}
		if l.through != h.revision {
			t.Fatalf("the last Reset received has revision %d, want %d", l.through, h.revision)
		}
	}
}

// TestSilentWatchersAreNotified: watchers that get no event after a loss, or none at all, are
// notified once. A watcher that starts after the loss is not.
func TestSilentWatchersAreNotified(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t, 4, RegistryOptions{}).run(t)
		var silent []*Watcher
		for i := range 2*gapSlice + 3 {
			silent = append(silent, h.watchKey(t, fmt.Sprint("silent", i)))
		}
		busy, pattern := h.watchKey(t, "a"), h.watch(t, "*")
		h.put("a") // 1
		wantDrain(t, busy, 1)
		wantDrain(t, pattern, 1)
		h.put("b", "b", "b", "b", "b", "a") // 2 to 7, of which 4 are kept
		wantDrain(t, busy, -2, -3, 7)
		wantDrain(t, pattern, -2, -3, 4, 5, 6, 7)
		late := h.watchKey(t, "silent0")
		for _, w := range silent {
			wantDrain(t, w, -2, -3)
		}
		h.put("b", "b", "b", "b", "b") // 8 to 12
		for _, w := range silent {
			wantDrain(t, w, -8, -8)
		}
		wantDrain(t, busy, -8, -8)
		wantDrain(t, late, -8, -8)
		wantDrain(t, pattern, -8, -8, 9, 10, 11, 12)
		if s := h.registry.Stats(); s.Gaps != 2 || s.Lost != 3 || s.Dropped != 0 {
			t.Fatalf("Stats are %+v, want 2 gaps of 3 revisions", s)
		}
		if busy.Dropped() != 0 {
			t.Fatal("Dropped counts events that the dispatcher lost")
		}
	})
}

// TestGapWalkOverShrinkingRoster: the slots at which the walk would continue no longer exist, and
// the remaining watchers have moved.
func TestGapWalkOverShrinkingRoster(t *testing.T) {
	const staying, watchers = 7, gapSlice + 50
	h := newHarness(t, 4, RegistryOptions{})
	d := h.dispatcher
	var all []*Watcher
	for range watchers {
		all = append(all, h.watchKey(t, "silent"))
	}
	rand.Shuffle(watchers, func(i, j int) { all[i], all[j] = all[j], all[i] })
	h.put("a", "a", "a", "a", "a", "a")
	d.deliver(d.cursor.Poll(make([]*Event, 0, 1)))
	d.reportGaps()
	for _, w := range all[staying:] {
		w.Stop()
	}
	for len(d.gaps.list) > 0 {
		d.reportGaps()
	}
	h.wantLen(t, staying)
	for _, w := range all[:staying] {
		wantEvents(t, drain(w), -1, -2)
	}
}

// TestGapsAreReportedBeforeTheEnd: the dispatcher ends during a walk.
func TestGapsAreReportedBeforeTheEnd(t *testing.T) {
	h := newHarness(t, 4, RegistryOptions{})
	var silent []*Watcher
	for range 2*gapSlice + 1 {
		silent = append(silent, h.watchKey(t, "silent"))
	}
	h.put("a", "a", "a", "a", "a", "a")
	h.dispatcher.deliver(h.dispatcher.cursor.Poll(make([]*Event, 0, 1)))
	h.dispatcher.reportGaps()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errOwnerStopped)
	if err := h.dispatcher.Run(ctx); err != errOwnerStopped {
		t.Errorf("Run returned %v, want the cause of its context", err)
	}
	for _, w := range silent {
		wantEvents(t, drain(w), -1, -2)
	}
}

// TestRunEndsUnderLoad: Run returns when its context ends, even if there are always more events.
func TestRunEndsUnderLoad(t *testing.T) {
	h := newHarness(t, 8*maxRead, RegistryOptions{})
	for range 8 * maxRead {
		h.push("a")
	}
	h.ring.Flush()
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errOwnerStopped)
	if err := h.dispatcher.Run(ctx); err != errOwnerStopped {
		t.Errorf("Run returned %v, want the cause of its context", err)
	}
	if n := h.registry.Stats().Events; n > maxRead {
		t.Errorf("Run read %d events after its context was canceled, want at most %d", n, maxRead)
	}
}

// TestBufferBytes: slow watchers of different keys together hold no more bytes than their limit,
// even if some of them get no further change. Other watchers keep their events.
func TestBufferBytes(t *testing.T) {
	bubble(t, 64, func(t *testing.T, h *harness) {
		limited := []WatchOption{WithBuffer(1000), WithPolicy(DropOldest), WithBufferBytes(2 * byteStep)}
		a, b, free := h.watchKey(t, "a", limited...), h.watch(t, "*", limited...), h.watchKey(t, "a", WithBuffer(1000))
		large := make([]byte, byteStep/4)
		put := func(key string, times int) {
			for range times {
				h.revision++
				e := change(key, h.revision)
				e.Value = large
				h.ring.Push(e)
				h.ring.Flush()
			}
		}
		put("a", 8)
		wantPending := func(w *Watcher, least, most uint32) {
			t.Helper()
			synctest.Wait()
			if n := w.inner.buf.pending(); n < least || n > most {
				t.Errorf("%d changes are pending, want %d to %d", n, least, most)
			}
		}
		wantPending(a, 8, 8)
		put("b", 16)
		wantPending(a, 0, 0)
		wantPending(b, 8, 16)
		wantPending(free, 8, 8)
		wantEvents(t, drain(a), -1, -8)
		a.Stop()
		b.Stop()
		if h.registry.byteLimits.used.Load() || len(h.registry.byteLimits.watchers) > 0 {
			t.Error("the registry keeps watchers that were stopped")
		}
	})
}

// logged holds the lines of a log. Any goroutine may use it.
type logged struct {
	mu    sync.Mutex
	lines []string
}

// Write records one line.
func (l *logged) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lines = append(l.lines, strings.TrimSuffix(string(line), "\n"))
	return len(line), nil
}

// take returns the lines since the last call.
func (l *logged) take() (lines []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	lines, l.lines = l.lines, nil
	return lines
}

// TestLossReport: each period gets one line with the losses since the last one. The line is logged
// even if no event follows the loss, no watcher is left, or the dispatcher stops.
func TestLossReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out logged
		h := &harness{ring: newTestRing(t, 4), registry: newTestRegistry(t, RegistryOptions{})}
		h.newDispatcher(t, DispatcherOptions{Spin: -1, Logger: slog.New(slog.NewTextHandler(&out, nil))})
		h.run(t)
		w := h.watchKey(t, "a", WithBuffer(1))
		lines := func(want ...string) {
			t.Helper()
			synctest.Wait()
			got := out.take()
			if len(got) != len(want) {
				t.Fatalf("logged %q, want %d lines", got, len(want))
			}
			for i := range want {
				if !strings.Contains(got[i], want[i]) {
					t.Fatalf("logged %q, want %q in it", got[i], want[i])
				}
			}
		}
		h.put("a")
		lines()
		h.put("a", "a")
		lines("dropped=2 gap_revisions=0 watchers=1")
		h.put("a", "a")
		lines()
		<-time.After(reportPeriod)
		lines("dropped=2 gap_revisions=0 watchers=1")
		<-time.After(reportPeriod - 1)
		h.put("b", "b", "b", "b", "b", "b", "b")
		lines()
		h.put("a")
		lines()
		<-time.After(1)
		lines("dropped=1 gap_revisions=3 watchers=1")
		<-time.After(2 * reportPeriod)
		lines()
		h.put("a")
		lines("dropped=1 gap_revisions=0 watchers=1") // immediately
		h.put("b", "a")
		wantDrain(t, w, 1, -2, -16)
		w.Stop()
		h.put("b") // there is no watcher, so the dispatcher stays parked
		<-time.After(reportPeriod)
		lines("dropped=1 gap_revisions=0 watchers=0")
		<-time.After(2 * reportPeriod)
		lines()
		last := h.watchKey(t, "a", WithBuffer(1))
		defer last.Stop()
		h.put("a", "a")
		lines("dropped=1 gap_revisions=0 watchers=1")
		h.put("a")
		lines()
		h.stop()
		lines("dropped=1 gap_revisions=0 watchers=1")
	})
}

// TestLossReportTimer: a timer runs only if a line is waiting and will be logged, so an idle
// dispatcher is not woken. The test runs each step of the dispatcher itself.
func TestLossReportTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		read := &harness{ring: newTestRing(t, 16), registry: newTestRegistry(t, RegistryOptions{})}
		read.newDispatcher(t, DispatcherOptions{Spin: -1, Logger: slog.New(slog.NewTextHandler(io.Discard, nil))})
		silent := newHarness(t, 16, RegistryOptions{})
		for h, want := range map[*harness]bool{read: true, silent: false} {
			d := h.dispatcher
			w := h.watchKey(t, "a", WithBuffer(1))
			defer w.Stop() // otherwise the garbage collector may stop it
			step := func(want bool, when string) {
				t.Helper()
				d.deliver(d.cursor.Poll(make([]*Event, 0, 16)))
				d.report.update(d)
				if got := d.report.timer != nil; got != want || (d.cursor.reportDue != nil) != want {
					t.Errorf("the report timer is running: %v, want %v (%s)", got, want, when)
				}
			}
			h.put("a")
			step(false, "nothing was lost")
			h.put("a")
			step(false, "the loss was logged at once")
			h.put("a")
			step(want, "a loss is still to be logged")
			<-time.After(reportPeriod)
			step(false, "the second loss was logged")
		}
	})
}
