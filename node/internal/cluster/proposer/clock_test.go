package proposer

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/kv/writewindow"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// windowOf returns the window of a first attempt that is sent now.
func (l *leader) windowOf(timeout time.Duration) protocol.Window {
	now := l.Clock()
	return protocol.Window{First: now, Until: protocol.Reading{Era: now.Era, Time: now.Time + timeout}}
}

// within gives c a window that is still open.
func (l *leader) within(timeout time.Duration, c fsm.Command) fsm.Command {
	l.t.Helper()
	wantError(l.t, "SetWindow", l.SetWindow(&c, l.windowOf(timeout)), nil)
	return c
}

func TestLeaderRejectsWindowsOfOtherEras(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		readingIn := func(term uint64) protocol.Reading {
			other := l.NewTerm(t.Context())
			other.Begin(term)
			other.SetTime(time.Hour)
			reading := other.Clock()
			return reading
		}
		l.SetTime(time.Second) // the cluster now has its ID
		now, earlier, later := l.windowOf(time.Minute), readingIn(l.number-1), readingIn(l.number+1)
		foreign := protocol.Reading{Era: "other-2", Time: time.Hour}
		for name, c := range map[string]struct {
			window protocol.Window
			want   error
		}{
			"none":             {protocol.Window{}, nil},
			"open":             {now, nil},
			"after a failover": {protocol.Window{Until: now.Until, First: earlier}, nil},
			"no reading":       {protocol.Window{Ask: true}, writewindow.ErrLate},
			"passed":           {l.windowOf(0), writewindow.ErrLate},
			"another term":     {protocol.Window{Until: earlier, First: earlier}, writewindow.ErrLate},
			"deposed":          {protocol.Window{Until: later, First: later}, errs.ErrNotLeader},
			"another epoch":    {protocol.Window{Until: foreign, First: foreign}, writewindow.ErrForgotten},
			"first of another": {protocol.Window{Until: now.Until, First: foreign}, writewindow.ErrForgotten},
		} {
			write := putOf("k", 0)
			write.RequestID = name
			err := l.SetWindow(&write, c.window)
			if err == nil {
				err = l.write(write)
			}
			wantError(t, name, err, c.want)
		}
	})
}

// TestFailoverForgetsNoRequest: a client that rarely writes sends its first attempt with a reading
// from an earlier term, whose successor has since dropped other requests.
func TestFailoverForgetsNoRequest(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		earlier := l.NewTerm(t.Context())
		earlier.Begin(l.number - 1)
		earlier.SetTime(0)
		old := earlier.Clock()
		retry := func(id string, age time.Duration) error {
			c := putOf("k", 0)
			c.RequestID = id
			wantError(t, "SetWindow", l.SetWindow(&c, l.windowOf(time.Minute).AsRetry(old.Era, age)), nil)
			return l.write(c)
		}
		l.SetTime(time.Second)
		wantError(t, "a write that is older than the cluster time", retry("dropped", time.Minute), nil)
		l.SetTime(time.Hour)
		wantError(t, "the write that drops it", retry("later", 0), nil)
		wantError(t, "a recent write", retry("recent", time.Minute), nil)
		wantError(t, "the dropped write", retry("dropped", time.Hour), writewindow.ErrForgotten)
	})
}

// TestKnownRequestIsNeverLate: its client would conclude that the write has had no effect.
func TestKnownRequestIsNeverLate(t *testing.T) {
	withStalledLeader(t, func(t *testing.T, l *leader) {
		retry := func(w protocol.Window) service.Pending {
			c := requestOf(1)
			wantError(t, "SetWindow", l.SetWindow(&c, w), nil)
			return l.start(c)
		}
		first, inFlight := l.start(requestOf(1)), retry(l.windowOf(0))
		l.resume()
		want, err := first.Wait()
		wantError(t, "the first attempt", err, nil)
		for _, p := range []service.Pending{inFlight, retry(l.windowOf(0)), retry(protocol.Window{Ask: true})} {
			if got, err := p.Wait(); got != want || err != nil {
				t.Errorf("a retry returned %d, %v; want %d", got, err, want)
			}
		}
	})
}

func TestClockNeverGoesBackWithinAnEra(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		l.SetTime(time.Hour)
		before := l.Clock()
		l.SetTime(time.Minute)
		if after := l.Clock(); after != before {
			t.Errorf("the reading went from %v to %v", before, after)
		}
	})
}

// TestWriteExpiresWhileItWaitsForRoom: the leader has accepted its window by then.
func TestWriteExpiresWhileItWaitsForRoom(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		time.AfterFunc(2*time.Second, l.fill("caller"))
		wantError(t, "the put", l.write(l.within(time.Second, putOf("k", largeValue))), writewindow.ErrLate)
	})
}

// TestWhoSharesALateAttempt: a retry with a window does, because its client sends another. A caller
// without one must never get that error.
func TestWhoSharesALateAttempt(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		late := l.within(time.Second, requestOf(1))
		l.SetTime(time.Minute)
		l.wantEntries(2, func() {
			first := l.start(late)
			retry := l.start(l.within(time.Second, requestOf(1)))
			wantError(t, "a retry without a window", l.write(requestOf(1)), nil)
			wantError(t, "the first attempt", errorOf(first.Wait()), coded(protocol.CodeLate))
			wantError(t, "the retry that shares it", errorOf(retry.Wait()), coded(protocol.CodeLate))
		})
	})
}

// TestCanceledWriteStaysAheadOfLaterOnes: it is in the log when its call returns, and has the stamp
// that voids it in another term.
func TestCanceledWriteStaysAheadOfLaterOnes(t *testing.T) {
	withStalledLeader(t, func(t *testing.T, l *leader) {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Second, cancel)
		l.wantEntries(1, func() {
			wantError(t, "the canceled put", errorOf(l.Write(ctx, "caller", putOf("k", 1))), errs.ErrUnknownOutcome)
		})
		l.resume()
		wantError(t, "the later put", l.write(putOf("k", 2)), nil)

		l.number-- // as if the node had been elected again while the write was queued
		wantError(t, "a put from an earlier term", l.write(putOf("k", 3)), errs.ErrNotLeader)
		if e, err := l.o.Machine.Get("k"); len(e.Value) != 2 {
			t.Errorf("the key has %d bytes (%v), want the later put's 2", len(e.Value), err)
		}
	})
}

func TestRenewalTakesEffectOnce(t *testing.T) {
	withLeader(t, func(t *testing.T, l *leader) {
		renewal := renewalOf("k")
		renewal.RequestID = "id"
		wantError(t, "a put", l.write(expiring("k", time.Minute)), nil)
		wantError(t, "the renewal", errorOf(l.start(renewal).Wait()), nil)
		wantError(t, "a permanent put", l.write(putOf("k", 0)), nil)
		l.wantEntries(1, func() {
			var renewing sync.WaitGroup
			renewing.Go(func() { wantError(t, "the retry", errorOf(l.start(renewal).Wait()), nil) })
			renewing.Go(func() {
				late := l.within(renewalDelay/2, renewalOf("k"))
				wantError(t, "a late renewal", errorOf(l.start(late).Wait()), coded(protocol.CodeLate))
			})
			renewing.Wait()
		})
		if e, _ := l.o.Machine.Get("k"); e.Expires != 0 {
			t.Error("the permanent key has got a TTL")
		}
	})
}
