package linear

import (
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/health"
)

const (
	size            = 3
	electionTimeout = 400 * time.Millisecond
)

// cluster is a cluster to which faults can be applied. Only one goroutine uses it.
type cluster interface {
	leader() int // a node that believes that it is the leader, or -1
	kill(i int)  // ends a node without a clean stop
	restart(i int)
	pause(i int) bool // suspends a node; false if this cluster cannot do that
	resume(i int)
	hangDisk(i int) (resume func()) // nil if this cluster cannot do that
}

// configs returns the configurations of a new cluster, and the network for its Raft traffic.
func configs(t *testing.T) ([]node.Config, network) {
	t.Helper()
	net := make(network)
	return clustertest.ClusterConfigs(t, size, clustertest.LinkRaft(t, net), func(c *node.Config) {
		c.NATS = freeport.Address(t) // the same after a restart, for the clients
		c.ElectionTimeout = electionTimeout
		clustertest.Tuning(c).RoutePing = 0 // the default
	}), net
}

// network holds the links of [clustertest.LinkRaft].
type network map[string]*faultnet.Link

// cut blocks everything that one node sends to another, both requests and responses. Connections stay open and the
// bytes are queued, as with packet loss and retransmission.
func (n network) cut(from, to int) {
	n[id(from)+"-"+id(to)].Stall(faultnet.ToServer)
	n[id(to)+"-"+id(from)].Stall(faultnet.ToClient)
}

// heal ends all cuts. Blocked bytes arrive late, or their connections break and they are lost.
func (n network) heal(deliver bool) {
	for _, link := range n {
		if !deliver {
			link.Cut()
		}
		link.Heal()
	}
}

func id(i int) string { return fmt.Sprintf("n%d", i+1) }

// faults injects one fault at a time and repairs it.
type faults struct {
	t       *testing.T
	cluster cluster
	net     network
	rng     *rand.Rand
	counts  map[string]int
}

// run causes faults until ctx ends, and repairs the last one.
func (f *faults) run(ctx context.Context) {
	f.counts = make(map[string]int)
	for f.wait(ctx, 0, electionTimeout/2) {
		victim := f.cluster.leader()
		if victim < 0 || f.rng.IntN(4) == 0 {
			victim = f.rng.IntN(size)
		}
		name, mend := f.fault(ctx, victim)
		f.counts[name]++
		// Usually longer than the others need to elect another leader.
		f.wait(ctx, electionTimeout/2, 4*electionTimeout)
		mend()
	}
}

// fault causes a random fault of a node. It returns the name of the fault, and a function that repairs
// it.
func (f *faults) fault(ctx context.Context, victim int) (name string, mend func()) {
	deliver := f.rng.IntN(2) == 0
	heal := func() { f.net.heal(deliver) }
	other := (victim + 1 + f.rng.IntN(size-1)) % size
	switch f.rng.IntN(9) {
	case 0:
		f.each(victim, func(i int) { f.net.cut(victim, i); f.net.cut(i, victim) })
		return "isolated", heal
	case 1:
		f.each(victim, func(i int) { f.net.cut(victim, i) })
		return "not heard", heal
	case 2:
		f.each(victim, func(i int) { f.net.cut(i, victim) })
		return "deaf", heal
	case 3:
		f.net.cut(victim, other)
		f.net.cut(other, victim)
		return "one link cut", heal
	case 4, 5:
		if f.cluster.pause(victim) {
			return "paused", func() { f.cluster.resume(victim) }
		}
		f.each(victim, func(i int) { f.net.cut(i, victim) })
		return "deaf", heal
	case 6, 7:
		if resume := f.cluster.hangDisk(victim); resume != nil {
			// The usual wait follows, so the disk may resume before, during or after the leader's resignation.
			f.wait(ctx, health.Tolerance(electionTimeout)-electionTimeout, health.Tolerance(electionTimeout))
			return "disk hung", resume
		}
		fallthrough
	default:
		f.cluster.kill(victim)
		return "killed", func() {
			heal()
			f.cluster.restart(victim)
		}
	}
}

func (f *faults) each(victim int, do func(i int)) {
	for i := range size {
		if i != victim {
			do(i)
		}
	}
}

// wait pauses for a random time. It returns false if ctx ends.
func (f *faults) wait(ctx context.Context, least, most time.Duration) bool {
	select {
	case <-time.After(least + time.Duration(f.rng.Int64N(int64(most-least)))):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

func (f *faults) String() string { return fmt.Sprint(f.counts) }
