package main

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/sim/history"
)

// slowPeriod is the beacon period in "Lengthen the beacon period" in docs/guide/sizing.md.
const slowPeriod = 10 * time.Second

// silences are faults that cut a client off from the leader, with that page's limits for noticing
// them. The sample runs the first three.
var silences = []struct {
	name, fault string
	atPeers     bool // it hits every node except the client's
	most        time.Duration
}{
	{"a partitioned node", "partition", false, 3 * time.Second},
	{"a crashed quorum", "kill", true, 3 * time.Second},
	{"a frozen node", "pause", false, 17 * time.Second},
	{"a crashed node", "kill", false, 200 * time.Millisecond}, // at the first poll
	{"a frozen quorum", "pause", true, 3 * time.Second},
	{"an unreachable node", "isolate", false, 17 * time.Second},
	{"a lost quorum with working routes", "no-raft", true, 18 * time.Second},
}

// noticeSilence takes each of the silences in turn, first for a client of the leader and then for
// one of a follower. That client only watches, because a failed request would reveal the fault
// sooner.
func noticeSilence(round int) {
	s, m := silences[round/2%len(silences)], leader()
	if round%2 == 1 {
		m = pick(m.peers()...)
	}
	client := must(nats.Dial(ctx, natsURLs(slices.Index(members, m)), natsgo.DontRandomize()))
	defer client.Close()
	watch, stale := must(client.Watch(ctx, "quiet", nats.WatchOptions{})), false
	go func() {
		for u := range watch.Updates() {
			stale = stale || u.Kind == nats.Stale // even if the client has moved on before the next poll
		}
	}()
	idle(3*slowPeriod + rand.N(slowPeriod)) // by then, the client receives only slow beacons
	if stale {
		check("the idle client", errors.New("its watch became stale without a fault"))
	}

	victims := []*member{m}
	if s.atPeers {
		victims = m.peers()
	}
	var ends []func()
	for _, v := range victims {
		ends = append(ends, named(s.fault).inject(v))
	}
	limit{"time to notice " + s.name, history.Complete, s.most}.await(func() error {
		if !stale {
			return errors.New("the watch has not become stale")
		}
		return nil
	})
	for _, end := range ends {
		end()
	}
	settle()
}
