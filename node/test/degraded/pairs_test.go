package degraded_test

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

var (
	pairsSeed = flag.Uint64("pairs.seed", 1, "chooses the sample of pairs, the order of their faults and the pause between them; 0 picks a seed")
	allPairs  = flag.Bool("pairs.all", false, "run every pair of faults instead of a sample")
)

// part is something that can break on any node.
type part struct {
	name               string
	embedded, external bool // whether it exists with that kind of NATS
	inject             func(c *cluster, n *node.Node) (repair func())
}

var (
	hungDisk = part{"disk hangs", true, true, func(_ *cluster, n *node.Node) func() { return hangDisk(n) }}
	lostLink = part{"link is down", true, true, func(c *cluster, n *node.Node) func() {
		return hold(c.RaftPath(n, c.peerOf(n)), c.RoutePath(n, c.peerOf(n)))
	}}
	partition = part{"host is partitioned", true, true, func(c *cluster, n *node.Node) func() {
		if c.external {
			return both(hold(c.Apart(n)), loseNATS(c, n))
		}
		return hold(c.Apart(n), c.routes(n))
	}}
	lostRaft = part{"Raft links are down", true, false, func(c *cluster, n *node.Node) func() { return hold(c.Apart(n)) }}
	lostNATS = part{"NATS is unreachable", false, true, loseNATS}

	parts = []part{
		hungDisk, lostLink, partition, lostNATS,
		{"disk is slow", true, true, func(_ *cluster, n *node.Node) func() { return slowDisk(n) }},
		{"Raft port is blocked", true, true, func(c *cluster, n *node.Node) func() { return hold(c.inbound(n)) }},
		{"Raft link is down", true, false, func(c *cluster, n *node.Node) func() { return hold(c.RaftPath(n, c.peerOf(n))) }},
		{"route is down", true, false, func(c *cluster, n *node.Node) func() { return hold(c.RoutePath(n, c.peerOf(n))) }},
		{"route port is blocked", true, false, func(c *cluster, n *node.Node) func() { return hold(c.routes(n)) }},
		{"NATS server is silent", false, true, func(c *cluster, n *node.Node) func() {
			return hold(linkOf(clustertest.Inside(n).Broker.Publisher, c.natsLinks[n.ID()]))
		}},
	}
)

func both(a, b func()) func() { return func() { a(); b() } }

// peerOf returns the other end of a node's broken link: the leader, or for the leader the last of
// its followers.
func (c *cluster) peerOf(n *node.Node) *node.Node {
	if n != c.leader {
		return c.leader
	}
	return c.from(n)[c.size-1]
}

// breakage is a broken part of the node that had a role at the start.
type breakage struct {
	role string
	part
}

// pair is two faults that leave a quorum healthy: on one of three nodes, or on two of five.
type pair struct {
	layout
	first, second breakage
	settle        bool // the cluster has dealt with the first fault before the second one starts
}

func (p pair) String() string {
	nats, then := "embedded", "and"
	if p.external {
		nats = "external"
	}
	if p.settle {
		then = "and later"
	}
	return fmt.Sprintf("%d %s: %s's %s %s %s's %s", p.size, nats, p.first.role, p.first.name, then, p.second.role, p.second.name)
}

// everyPair returns all pairs. The seed decides their order, and for each pair which fault comes
// first and when.
func everyPair(seed uint64) (pairs []pair) {
	for _, external := range []bool{false, true} {
		present := slices.DeleteFunc(slices.Clone(parts), func(p part) bool { return external && !p.external || !external && !p.embedded })
		three, five := layout{3, external}, layout{5, external}
		for i, a := range present {
			for j, b := range present {
				pairs = append(pairs, pair{layout: five, first: breakage{"leader", a}, second: breakage{"follower", b}})
				if i <= j {
					pairs = append(pairs, pair{layout: five, first: breakage{"follower", a}, second: breakage{"other follower", b}})
				}
				if i < j {
					for _, role := range []string{"leader", "follower"} {
						pairs = append(pairs, pair{layout: three, first: breakage{role, a}, second: breakage{role, b}})
					}
				}
			}
		}
	}
	random := rand.New(rand.NewPCG(seed, 0))
	for i := range pairs {
		p := &pairs[i]
		if p.settle = random.IntN(2) == 0; random.IntN(2) == 0 {
			p.first, p.second = p.second, p.first
		}
	}
	random.Shuffle(len(pairs), func(i, j int) { pairs[i], pairs[j] = pairs[j], pairs[i] })
	return pairs
}

// TestPairsOfFaults: while a quorum is healthy, every kind of writer succeeds again, and every kind
// of consumer is current or says that it is stale. After the repair all nodes serve again. With -v
// it logs how long that took.
//
// It is not parallel, because its clusters would overload the host together with those of the other
// tests.
func TestPairsOfFaults(t *testing.T) {
	seed := *pairsSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("to repeat this run, pass -args -pairs.seed %d -pairs.all=%v", seed, *allPairs)
	pairs := everyPair(seed)
	if !*allPairs {
		pairs = pairs[:longtest.Pick(1, 5)]
	}
	pairs = append(pairs, // each of these needs its own rule
		pair{layout{size: 3}, breakage{"follower", lostRaft}, breakage{"follower", lostLink}, true},
		pair{layout{size: 3}, breakage{"leader", lostLink}, breakage{"leader", hungDisk}, true},
		pair{layout{size: 3}, breakage{"follower", hungDisk}, breakage{"follower", partition}, true},
		pair{layout{size: 5, external: true}, breakage{"follower", lostNATS}, breakage{"leader", hungDisk}, true},
	)
	var running longtest.Subtests
	defer running.Wait()
	slots := make(chan struct{}, 4)
	for _, p := range pairs {
		slots <- struct{}{}
		running.Go(func() {
			defer func() { <-slots }()
			t.Run(p.String(), p.run)
		})
	}
}

func (p pair) run(t *testing.T) {
	c := p.start(t)
	clients := c.openClients()
	if c.size == 5 && !c.external && (p.first.name == partition.name || p.second.name == partition.name) {
		// The other broken node may send such a client to the partitioned one; see "Not guaranteed"
		// in the manual.
		clients = slices.DeleteFunc(clients, func(k client) bool { return strings.Contains(k.name, "plain NATS") })
	}
	c.await(clients, "is current", isCurrent)
	c.findRoles()
	roles := map[string]*node.Node{"leader": c.leader, "follower": c.follower, "other follower": c.other}
	if c.size == 5 { // keep the leader's broken link away from the broken followers
		roles["follower"], roles["other follower"] = c.from(c.leader)[1], c.from(c.leader)[2]
	}

	repairFirst := sync.OnceFunc(p.first.inject(c, roles[p.first.role]))
	defer repairFirst() // a node cannot close while its disk hangs
	if p.settle {
		c.await(clients, "is current or stale", isHonest)
	}
	repairSecond := sync.OnceFunc(p.second.inject(c, roles[p.second.role]))
	defer repairSecond()
	took, slowest := c.awaitEach(clients)
	t.Logf("all clients were served again after %v, the last being %s", took.Round(100*time.Millisecond), slowest)
	c.await(clients, "is current or stale", isHonest)

	repairFirst()
	repairSecond()
	c.awaitRecovery(clients)
}

// awaitEach waits until each client has written, and has seen a later write or reports that it is
// stale. Unlike in await, the clients proceed independently, so the time is that of the guarantee.
func (c *cluster) awaitEach(clients []client) (took time.Duration, slowest string) {
	began := time.Now()
	ctx, stop := context.WithCancel(c.t.Context())
	var writers sync.WaitGroup
	defer writers.Wait()
	defer stop()
	var wrote sync.Map // by client name
	for _, k := range clients {
		writers.Go(func() {
			for k.put != nil && ctx.Err() == nil && k.tryPut(ctx) != nil {
				timing.Sleep(ctx, 50*time.Millisecond)
			}
			wrote.Store(k.name, true)
		})
	}
	written, slowest := c.write(), "the leader"
	for _, k := range clients {
		wait.Eventually(c.t, k.name+" has written, and is current or stale", func() bool {
			_, ok := wrote.Load(k.name)
			if revision, stale := k.state(); ok && (revision >= written || stale) {
				return true
			}
			slowest = k.name
			c.write() // a plain subscriber misses what is published while it moves
			return false
		})
	}
	return time.Since(began), slowest
}
