package grpcresolver

import (
	"context"
	"iter"
	"maps"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

const (
	lapseWindow = time.Minute      // expiries within this time count together
	maxLapse    = 10 * time.Minute // unless no key is live
)

// lapse keeps expired addresses in use while expiry has left fewer than half of the keys of the last minute. Their backends may
// only have lost the store, and dropping them would overload the rest. All clients see the same keys, so none can do better.
//
// Killing most backends looks the same. gRPC then keeps dialing their addresses, but sends them no calls. The connection to a
// hung backend still looks healthy, so each expired address has to accept a new one, once a live backend can take the calls in
// the meantime. A lapse ends when half as many keys are live again, or after maxLapse if any is.
type lapse struct {
	expired map[string]backend // by key; outside a lapse, only the recent ones
	peak    int                // the most live keys before any of those expired
	began   time.Time          // zero unless there is a lapse
}

// update records a change of the backends, and returns the expired ones that stay in use.
func (l *lapse) update(before, now map[string]backend, expired []string) map[string]backend {
	maps.DeleteFunc(l.expired, func(key string, b backend) bool {
		return now[key].address != "" || l.began.IsZero() && time.Since(b.expired) > lapseWindow
	})
	if len(l.expired) == 0 {
		*l = lapse{expired: make(map[string]backend)}
	}
	earlier, live := len(l.expired), countLive(now)
	for _, key := range expired {
		if b := before[key]; b.address != "" {
			b.expired = time.Now()
			l.expired[key] = b
		}
	}
	grown := len(l.expired) > earlier // a deletion starts no lapse
	if grown {
		l.peak = max(l.peak, countLive(before))
	}
	switch most := live < len(l.expired) && 2*live < l.peak; {
	case l.began.IsZero() && !(most && grown):
		return nil
	case l.began.IsZero():
		l.began = time.Now()
	case !most, live > 0 && time.Since(l.began) > maxLapse:
		l.began = time.Time{}
		return nil
	}
	return l.expired
}

func countLive(backends map[string]backend) (n int) {
	for _, b := range backends {
		if b.address != "" {
			n++
		}
	}
	return n
}

// expiries tells expired keys from deleted ones, which a mirror's states do not.
type expiries struct {
	mirror *fanout.Mirror
	next   func() ([]*fanout.Event, bool) // pulls from the mirror's Changes
	last   map[string]*fanout.Event       // the last change of each key
}

// followExpiries subscribes to the changes of m. Call stop once m is closed.
func followExpiries(m *fanout.Mirror) (_ *expiries, stop func()) {
	x := &expiries{mirror: m, last: make(map[string]*fanout.Event)}
	x.next, stop = iter.Pull(m.Changes(context.Background()))
	x.pull()
	return x, stop
}

func (x *expiries) pull() bool {
	changes, ok := x.next()
	for _, e := range changes {
		x.last[e.Key] = e
	}
	return ok
}

// take returns the keys that have expired since the last call, and that state lacks. The mirror may be ahead of state.
func (x *expiries) take(state *fanout.State) (keys []string) {
	for x.behind() && x.pull() {
	}
	for key, e := range x.last {
		if e.Op != fanout.Put && state.Entry(key) == nil {
			delete(x.last, key)
			if e.Op == fanout.Expire {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// behind reports whether the mirror has changes that were not pulled yet. Otherwise pull may block.
func (x *expiries) behind() bool {
	state, puts := x.mirror.State(), 0
	for key, e := range x.last {
		if e.Op == fanout.Put {
			if now := state.Entry(key); now == nil || now.Revision != e.Revision {
				return true
			}
			puts++
		}
	}
	return puts != state.Len()
}
