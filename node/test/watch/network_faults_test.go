package watch_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

var faultSeed = flag.Uint64("faults.seed", 0, "what to make the faults and writes of TestFaults from; 0 for a new one")

// fault is a disturbance of a network path, as the first of its two ends sees it.
type fault struct {
	name  string
	begin func(clustertest.Path)
	end   func(clustertest.Path) // called at the end, in addition to heal
	quiet bool                   // nothing that the first end sends arrives in time
	size  int                    // size of the largest value written during the fault
}

const (
	faultWrites = 80 // each fault lasts for at least this many acknowledged writes
	largeWrites = 20 // the same for large values
)

func kindsOfFault() []fault {
	const delay, slow = 40 * time.Millisecond, 8 << 10
	cut := func(p clustertest.Path) { p.Each((*faultnet.Link).Cut) }
	none := func(clustertest.Path) {}
	return []fault{
		{"cut", cut, none, false, valueSize},
		{"away", func(p clustertest.Path) { p.Each((*faultnet.Link).Refuse) }, none, true, valueSize},
		{"delay", func(p clustertest.Path) { p.Each(func(k *faultnet.Link) { k.Delay(delay, delay) }) }, none, false, valueSize},
		{"stalled there", func(p clustertest.Path) { p.Hold(true, false) }, none, true, valueSize},
		{"stalled back", func(p clustertest.Path) { p.Hold(false, true) }, none, false, valueSize},
		{"half-open", func(p clustertest.Path) { p.Hold(true, false) }, cut, true, valueSize},
		{"slow", func(p clustertest.Path) { p.Each(func(k *faultnet.Link) { k.Slow(slow, slow) }) }, none, true, 200 * valueSize},
	}
}

// TestFaults disturbs every kind of connection while clients write, and checks what each watcher
// receives: first with one fault at a time, then with random pairs. It also kills the leader while
// one of its routes is stalled, and interrupts large batches. By default only two random faults
// precede the kill; the long run includes all of them.
func TestFaults(t *testing.T) {
	t.Parallel()
	seed := *faultSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-faults.seed %d", seed)
	t.Run("large batches", func(t *testing.T) {
		r := newTrial(t, seed)
		r.largeBatchFaults()
		r.judge()
	})
	if !longtest.On() {
		killedLeaders(t, seed, func(r *trial) { r.anyFaults(1) })
		return
	}
	t.Run("killed", func(t *testing.T) { killedLeaders(t, seed, func(*trial) {}) }) // first, because the others slow it down
	var trials longtest.Subtests
	defer trials.Wait()
	for name, run := range map[string]func(*trial){
		"raft":    (*trial).raftFaults,
		"leaders": (*trial).leadersApart,
		"routes":  (*trial).routeFaults,
		"resets":  (*trial).routeResets,
		"clients": (*trial).clientFaults,
		"any":     func(r *trial) { r.anyFaults(6) },
	} {
		trials.Run(t, name, func(t *testing.T) {
			r := newTrial(t, seed)
			run(r)
			r.judge()
		})
	}
}

// killedLeaders kills leaders until one attempt is fast enough to give a valid result. It calls
// before ahead of each kill.
func killedLeaders(t *testing.T, seed uint64, before func(*trial)) {
	for i := range clustertest.Attempts {
		told := false
		if !t.Run(fmt.Sprint(i), func(t *testing.T) {
			r := newTrial(t, seed)
			before(r)
			told = r.killedLeader()
			r.judge()
		}) || told {
			return
		}
	}
	t.Errorf("the host was too slow for a valid result in all %d attempts", clustertest.Attempts)
}

// raftFaults disturbs the connection between the leader and one follower. The cluster must
// continue.
func (r *trial) raftFaults() {
	for _, f := range kindsOfFault() {
		r.underLeader(func(leader, other *node.Node) bool {
			seen := true
			r.try(f, r.RaftPath(leader, other), func() { seen = !f.quiet || r.behind(other, leader) })
			return seen
		})
	}
}

// leadersApart disconnects leaders from both other nodes.
func (r *trial) leadersApart() {
	for _, f := range kindsOfFault() {
		if strings.HasPrefix(f.name, "stalled") || f.name == "away" {
			leader, _ := r.leader()
			r.try(f, r.Apart(leader), func() { r.newLeader(leader) })
		}
	}
}

func (r *trial) routeFaults() {
	for _, f := range kindsOfFault() {
		r.underLeader(func(leader, other *node.Node) bool {
			seen, broken := true, r.brokenRoute(leader, other)
			r.try(f, r.RoutePath(leader, other), func() { seen = f.name == "delay" || broken() })
			return seen
		})
	}
}

// routeResets breaks a route between two beacons. No beacon is lost, so events resume before any
// sign of the loss.
func (r *trial) routeResets() {
	for range 8 {
		leader, others := r.leader()
		plain, route := r.audience(others[0]).plain, r.RoutePath(leader, others[0])
		plain.Lock()
		beacons := len(plain.Beacons)
		plain.Unlock()
		plain.Until("a beacon", func(s *clustertest.Subscriber) bool { return len(s.Beacons) > beacons })
		route.Hold(true, false)
		r.load.more(faultWrites / 8)
		route.Each((*faultnet.Link).Cut)
		route.Heal()
		r.settle()
	}
}

func (r *trial) clientFaults() {
	for _, f := range kindsOfFault() {
		n := r.Nodes[r.rng.IntN(len(r.Nodes))]
		seen := nothing
		if f.quiet {
			seen = func() { r.stale(n) }
		}
		if f.name == "slow" {
			seen = r.cutOff(n)
		}
		r.try(f, r.ClientPath(n), seen)
		r.fresh(n)
	}
	r.quickCut(r.Nodes[r.rng.IntN(len(r.Nodes))])
	r.amid = r.Clients[r.Nodes[0].ID()].Cut
}

// quickCut disconnects clients directly after a beacon. They reconnect before the next one, so only
// the reconnect tells them that they may have missed something.
func (r *trial) quickCut(n *node.Node) {
	r.t.Helper()
	a := r.audience(n)
	beacons := func() (count int) {
		a.plain.Lock()
		defer a.plain.Unlock()
		return len(a.plain.Beacons)
	}
	asked, since := a.once.Watch.Stats().CatchUps, beacons()
	wait.Eventually(r.t, "a watch at "+n.ID()+" does not look for losses any more", func() bool {
		if now := a.once.Watch.Stats().CatchUps; now != asked {
			asked, since = now, beacons()
		}
		return beacons() >= since+4
	})
	since = beacons()
	a.plain.Until("a beacon", func(s *clustertest.Subscriber) bool { return len(s.Beacons) > since })
	r.Clients[n.ID()].Cut()
	r.load.more(faultWrites)
	r.settle()
}

// anyFaults causes random pairs of faults at the same time.
func (r *trial) anyFaults(pairs int) {
	kinds := kindsOfFault()
	for range pairs {
		var paths [2]clustertest.Path
		var faults [2]fault
		onRaft, slow := 0, false
		for i := range paths {
			leader, others := r.leader()
			from, to := leader, others[0]
			if r.rng.IntN(3) == 0 {
				from, to = others[0], others[1]
			}
			faults[i] = kinds[r.rng.IntN(len(kinds))]
			where := r.rng.IntN(3)
			paths[i] = []clustertest.Path{r.RaftPath(from, to), r.RoutePath(from, to), r.ClientPath(from)}[where]
			if where == 0 {
				onRaft++
			}
			slow = slow || faults[i].name == "slow"
			r.t.Logf("%s: %s, between %s and %s", []string{"raft", "route", "client"}[where], faults[i].name, from.ID(), to.ID())
		}
		faults[1].size = max(faults[0].size, faults[1].size)
		if onRaft == len(paths) && slow {
			faults[1].size = valueSize / 10 // all writes may go through the slow link
		}
		faults[0].begin(paths[0])
		r.try(faults[1], paths[1], func() { faults[0].end(paths[0]); paths[0].Heal() })
	}
}

// killedLeader kills the leader while its route to one follower is stalled, and has the other
// follower elected. The new leader knows what was published and what was not yet safe, so it should
// announce no loss. It returns false if the host was so slow that a loss would be correct: the far
// node was silent for too long, another route broke, or the leader had already lost leadership.
func (r *trial) killedLeader() (told bool) {
	leader, others := r.leader()
	far, near := others[0], others[1]
	routes := func() [2]uint64 {
		return [2]uint64{clustertest.Inside(near).Publishing.Routes()[far.ID()], clustertest.Inside(far).Publishing.Routes()[near.ID()]}
	}
	r.told(r.settle())
	before := routes()
	resets := make(map[*node.Node]int) // resets from before the kill
	for _, n := range others {
		resets[n] = len(r.audience(n).plain.Losses())
	}

	linkBetween := r.RoutePath(leader, far)
	linkBetween.Hold(true, false)
	r.load.more(faultWrites / 8) // few writes, so that the kill comes soon
	published := leader.Revision()
	wait.Eventually(r.t, "the near node learns that the changes are published", func() bool { return clustertest.Inside(near).Publishing.PublishedRevision() >= published })
	r.audience(leader).gone = true
	linkBetween.Each((*faultnet.Link).Cut)
	clustertest.Kill(r.t, leader, near)
	lasted := time.Since(r.agreed) // the far node may have been silent for this long
	linkBetween.Heal()
	r.newLeader(leader)
	r.load.more(faultWrites)
	r.told(r.settle())

	if now := routes(); lasted >= publisher.AckPatience || now != before || near.Status().Publish == nil {
		r.t.Logf("the leader went after %v; the routes were %v and are %v; %s leads", lasted, before, now, near.Leader())
		return false
	}
	for _, n := range others {
		if lost := r.audience(n).plain.Losses()[resets[n]:]; len(lost) > 0 {
			r.t.Errorf("resets were announced at %s: %+v", n.ID(), lost)
		}
	}
	return true
}
