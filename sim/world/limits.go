package main

import (
	"slices"
	"time"

	"github.com/watchcast/watchcast/sim/history"
)

// limit is how long something may take. The zero value allows any time.
type limit struct {
	name      string
	guarantee history.Guarantee
	most      time.Duration
}

// These limits apply whatever the faults.
var (
	// "Half-broken nodes" in docs/reference/limits.md. A Go client notices silence itself.
	watchLimit  = limit{"lag of a Go watch", history.Complete, 5 * time.Second}
	mirrorLimit = limit{"lag of a mirror", history.Mirrored, 5 * time.Second}
	// At worst, a follow loop notices silence by the timeout of its request.
	followLimit = limit{"lag of a follow loop", history.Complete, followTimeout + 2*time.Second}
	// If no event reveals a loss, a beacon does, and a Go client acts on that at most once in 4 s.
	lostEventLimit = limit{"lag of a Go client after a lost event", history.Complete, 5500 * time.Millisecond}
	// A plain subscriber must wait for the next event, which even the rarest writers send by then.
	hiddenLossLimit = limit{"lag after a hidden loss", history.Complete, 41 * time.Second}
	// "After an outage" there.
	recoveryLimit = limit{"recovery", history.Recovers, 150 * time.Second}
	// While all disks hang, a client can still move to another node.
	stallLimit = limit{"interruption of reads and watches during a disk stall", history.Recovers, 5 * time.Second}
	// The other faults of a storm may have to end first.
	operatorLimit = limit{"change of the members", history.Recovers, time.Minute + recoveryLimit.most}
)

// promises are what the manual guarantees only under certain faults. A scenario sets them, and
// settle clears them.
type promises struct {
	writes     limit // until an application's write succeeds
	inProcess  limit // for which an in-process watcher lacks a change without being stale
	http       limit // likewise for an HTTP watch
	follow     limit // likewise for a follow loop, unless its own node is silent
	plain      limit // for which a plain subscriber is neither served nor disconnected
	stale      limit // for which a Go client's watch or mirror is stale
	everyEvent bool  // a plain subscriber that stays connected misses nothing
	keepsLocks bool  // locks with the default TTL survive
	replays    bool  // WatchFrom does not end, and HTTP watches and follow loops resume
}

var promised promises

// promisesUnder returns the figures of "Half-broken nodes" in docs/reference/limits.md, for one fault or
// two.
func promisesUnder(faults ...fault) promises {
	under, recovery, plain := " under one fault", 5*time.Second, 5*time.Second
	if len(faults) > 1 {
		under, recovery, plain = " under two faults", 7*time.Second, 30*time.Second
	}
	p := promises{
		writes:     limit{"wait for a write" + under, history.Available, recovery},
		inProcess:  limit{"lag of an in-process watcher" + under, history.Complete, recovery},
		http:       limit{"lag of an HTTP watch" + under, history.Complete, recovery},
		follow:     limit{"lag of a follow loop" + under, history.Complete, recovery},
		plain:      limit{"lag of a plain subscriber" + under, history.Complete, plain},
		stale:      limit{"staleness of a Go watch" + under, history.Recovers, 30*time.Second + recovery}, // "Failover" in docs/reference/clients.md
		everyEvent: len(faults) == 1 && faults[0].is(lossless),
		keepsLocks: len(faults) == 1,
		replays:    len(faults) == 1 && !setup.small,
	}
	has := func(name string) bool {
		return slices.ContainsFunc(faults, func(f fault) bool { return f.name == name })
	}
	if has("no-raft") && has("one-link") { // "Where recovery takes longer" in ADR 44
		p.writes.most = 20 * time.Second
	}
	for _, f := range faults {
		if f.is(silent) { // these clients' own timeouts decide
			p.http, p.plain = limit{}, limit{}
		}
	}
	return p
}

// quorumLimit is how long a write may take once a quorum is back, while the other nodes are still
// unusable. See "After an outage" in docs/reference/limits.md.
func quorumLimit(unusable int) limit {
	return limit{"wait for a write after an outage", history.Recovers, 15*time.Second + time.Duration(unusable)*30*time.Second}
}

// longest holds the longest time that was checked against each limit, by name.
var longest = make(map[string]time.Duration)

func (l limit) check(who string, took time.Duration, detail any) {
	if l == (limit{}) {
		return
	}
	longest[l.name] = max(longest[l.name], took)
	if took > l.most {
		check(who, l.guarantee.Errorf("%s: %.1f s, but the limit is %v (%v)", l.name, took.Seconds(), l.most, detail))
	}
}

// await waits until pending returns nil. It waits beyond the limit, so that a near miss shows its
// size.
func (l limit) await(pending func() error) {
	const extra = time.Minute
	var last error
	start := time.Now()
	err := await(l.most+extra, func() error {
		err := pending()
		if err != nil {
			last = err
		}
		return err
	})
	if err != nil {
		check("the cluster", l.guarantee.Errorf("%s: not over after %v (%v)", l.name, l.most+extra, err))
	}
	l.check("the cluster", time.Since(start), last)
}
