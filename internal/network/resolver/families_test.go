package resolver

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

const old6, moved6 = "2001:db8::1", "2001:db8::2"

// TestHalfAnAnswerIsNoMove: a connection stays until an answer has another address of its own
// family.
func TestHalfAnAnswerIsNoMove(t *testing.T) {
	for name, c := range map[string]struct {
		inUse        string
		first, later reply // later applies after a minute
		want         time.Duration
	}{
		"only IPv6 arrives":    {old, reply{after: time.Second, ip: old6, strictErr: errFailed}, reply{ip: old}, time.Hour},
		"only IPv4 arrives":    {old6, reply{after: time.Second, ip: old, strictErr: errFailed}, reply{ip: old6}, time.Hour},
		"IPv4 was removed":     {old, reply{after: time.Second, ip: old6}, reply{ip: old6}, time.Hour},
		"IPv4 has moved":       {old, reply{after: time.Second, ip: old6, strictErr: errFailed}, reply{ip: moved}, time.Minute},
		"IPv6 has moved":       {old6, reply{after: time.Second, ip: old, strictErr: errFailed}, reply{ip: moved6}, time.Minute},
		"IPv4 fails instantly": {old, reply{ip: old6, strictErr: errFailed}, reply{ip: moved}, time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r, set := start(t)
				set(reply{ip: c.inUse})
				wantLookup(t, r, c.inUse, 0)
				time.Sleep(time.Second)
				set(c.first)
				time.AfterFunc(time.Minute, func() { set(c.later) })

				began, tracker := time.Now(), &Tracker{Resolver: r}
				open, leave := context.WithTimeout(t.Context(), time.Hour)
				defer leave()
				found, err := tracker.Lookup(open, host)
				if !slices.Contains(found.IPs, c.inUse) {
					t.Fatalf("Lookup = %v, %v; want it to include %s", found.IPs, err, c.inUse)
				}
				tracker.Connected(open, found, c.inUse, leave)
				<-open.Done()
				if took := time.Since(began); took < c.want || took > c.want+2*refreshAfter {
					t.Errorf("stayed for %v; want about %v", took, c.want)
				}
			})
		})
	}
}

// TestHalfAnAnswerKeepsTheOtherFamily: the next dial can still use the addresses whose query fails,
// until that is answered.
func TestHalfAnAnswerKeepsTheOtherFamily(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, set := start(t)
		for _, step := range []struct {
			reply reply
			want  string
		}{
			{reply{ip: old6, strictErr: errFailed}, old6 + " " + old},
			{reply{ip: moved6, strictErr: errFailed}, moved6 + " " + old},
			{reply{err: errFailed}, moved6 + " " + old},
			{reply{ip: moved, strictErr: errFailed}, moved + " " + moved6},
			{reply{ip: old6}, old6},
			{reply{ip: old, strictErr: errFailed}, old + " " + old6},
			{reply{err: errGone}, ""},
		} {
			time.Sleep(time.Second)
			set(step.reply)
			wantLookup(t, r, step.want, 0)
		}
	})
}
