package resolver

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
)

const (
	// secondLookup limits the retry of a failed lookup.
	secondLookup = 2 * time.Second
	// leaveInterval is the minimum time between two connections to one name that a [Tracker]
	// closes.
	leaveInterval = 2 * time.Minute
)

// Tracker resolves names for the successive connections of one NATS client. If a connection went to
// a remembered address, and the late answer lacks that address, the Tracker closes it. The name may
// have moved to a new cluster while the old one still runs and accepts the same credentials.
//
//   - Round-robin DNS omits working addresses on purpose.
//   - If it is also slow, it costs a reconnect, at most once per name in leaveInterval.
//   - That reconnect uses the answer that caused it, so it is not checked and cannot cause another.
//   - An error or "no such host" offers no better address, so the connection stays, and the lookup
//     is retried while it is open. The same goes for an answer without an address of the family in
//     use, because the other family may be unreachable.
type Tracker struct {
	*Resolver

	mu   sync.Mutex
	stop context.CancelFunc   // ends the check of the previous connection
	left map[string]departure // by name
}

// departure is the last time that a Tracker closed a connection to a name.
type departure struct {
	at       time.Time
	redialed bool
}

// Lookup is like [Resolver.LookupHost], but retries once, because a failed first connection is
// usually fatal. That includes "no such host", which Go can also report after a SERVFAIL.
func (t *Tracker) Lookup(ctx context.Context, host string) (Result, error) {
	found, err := t.resolve(ctx, host)
	if err != nil && ctx.Err() == nil {
		ctx, cancel := context.WithTimeout(ctx, secondLookup)
		defer cancel()
		if found, err := t.resolve(ctx, host); err == nil {
			return found, nil
		}
	}
	return found, err
}

// Connected reports a new connection to ip, which is one of found.IPs. The Tracker may call leave
// from another goroutine until open ends.
func (t *Tracker) Connected(open context.Context, found Result, ip string, leave func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stop != nil {
		t.stop()
	}
	if t.left == nil {
		t.left = make(map[string]departure)
	}
	last := t.left[found.host]
	holdOff := time.Until(last.at.Add(leaveInterval))
	if holdOff > 0 && !last.redialed {
		t.left[found.host] = departure{last.at, true}
		return
	}
	if found.unanswered == nil {
		return
	}
	open, t.stop = context.WithCancel(open)
	t.background(open, func(ctx context.Context) {
		timing.Sleep(ctx, holdOff)
		if ips := t.awaitAddresses(ctx, found, ip); ctx.Err() == nil && !slices.Contains(ips, ip) {
			t.mu.Lock()
			t.left[found.host] = departure{at: time.Now()}
			t.mu.Unlock()
			leave()
			t.log.Info("reconnecting, because the name of a NATS server no longer resolves to the address in use", "name", found.host, "address", ip)
		}
	})
}
