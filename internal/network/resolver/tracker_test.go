package resolver

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// stay connects to host for at most an hour. It returns the address, and how long the connection
// lasted.
func stay(t *testing.T, tracker *Tracker) (string, time.Duration) {
	t.Helper()
	began := time.Now()
	open, leave := context.WithTimeout(t.Context(), time.Hour)
	defer leave()
	found, err := tracker.Lookup(open, host)
	if err != nil {
		t.Fatal(err)
	}
	tracker.Connected(open, found, found.IPs[0], leave)
	<-open.Done()
	return found.IPs[0], time.Since(began)
}

// TestLateAnswerMovesConnection: a connection to a remembered address is closed only by an answer
// with other addresses.
func TestLateAnswerMovesConnection(t *testing.T) {
	for name, c := range map[string]struct {
		first, later reply // later applies after a minute
		want         time.Duration
	}{
		"moved":                     {reply{after: time.Second, ip: moved}, reply{ip: moved}, time.Second},
		"moved during an outage":    {reply{err: errFailed}, reply{ip: moved}, time.Minute},
		"the query is lost":         {reply{after: time.Hour}, reply{ip: moved}, lookupTimeout},
		"removed and recreated":     {reply{after: time.Second, err: errGone}, reply{ip: moved}, time.Minute},
		"removed":                   {reply{after: time.Second, err: errGone}, reply{err: errGone}, time.Hour},
		"silent":                    {reply{after: time.Hour}, reply{after: time.Hour}, time.Hour},
		"moved after a late answer": {reply{after: time.Second, ip: old}, reply{ip: moved}, time.Hour},
		"moved after a fast answer": {reply{ip: old}, reply{ip: moved}, time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, set := start(t)
				time.Sleep(time.Second)
				set(c.first)
				time.AfterFunc(time.Minute, func() { set(c.later) })
				if ip, took := stay(t, &Tracker{Resolver: r}); ip != old || took < c.want || took > c.want+2*refreshAfter {
					t.Errorf("stayed at %s for %v; want %s for about %v", ip, took, old, c.want)
				}
			})
		})
	}
}

// TestSlowRoundRobinCostsOneReconnect: each answer lacks the previous address, although all of them
// work.
func TestSlowRoundRobinCostsOneReconnect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tracker := ForClient()
		var turn atomic.Int32
		tracker.Query = func(context.Context, string, bool) ([]string, error) {
			time.Sleep(time.Second)
			return []string{fmt.Sprint("10.0.1.", turn.Add(1))}, nil
		}
		for i, want := range []time.Duration{time.Hour, time.Second, time.Hour, time.Second, time.Hour} {
			if _, took := stay(t, tracker); took != want {
				t.Errorf("connection %d lasted %v; want %v", i, took, want)
			}
		}
	})
}

// TestSecondMoveIsPostponed: a rollback soon after a move is followed once leaveInterval has
// passed.
func TestSecondMoveIsPostponed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, set := start(t)
		tracker := &Tracker{Resolver: r}
		time.Sleep(time.Second)
		set(reply{after: time.Second, ip: moved})
		stay(t, tracker)
		tracker.Connected(t.Context(), Result{host: host}, moved, nil)
		set(reply{after: time.Second, ip: old})
		if ip, took := stay(t, tracker); ip != moved || took != leaveInterval {
			t.Errorf("stayed at %s for %v; want %s for %v", ip, took, moved, leaveInterval)
		}
	})
}

// TestFailedLookupIsRetriedOnce: a single failure of DNS fails neither a command nor the start of a
// node.
func TestFailedLookupIsRetriedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, failure := range []error{errFailed, errGone, context.DeadlineExceeded} {
			for failures, want := range []error{nil, nil, failure} {
				tracker, queries := ForClient(), 0
				tracker.Query = func(context.Context, string, bool) ([]string, error) {
					if queries++; queries <= failures {
						return nil, failure
					}
					return []string{old}, nil
				}
				if _, err := tracker.Lookup(t.Context(), host); err != want {
					t.Errorf("Lookup after %d failures = %v; want %v", failures, err, want)
				}
			}
		}
	})
}
