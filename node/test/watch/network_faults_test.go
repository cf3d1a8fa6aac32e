package watch_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

var faultSeed = flag.Uint64("faults.seed", 0, "what to make the faults and writes of TestFaults from; 0 for a new one")

// fault is a disturbance of a network path, as the first of its two ends sees it.
type fault struct {
	name  string
	begin func(clustertest.Path)
	end   func(clustertest.Path) // called at the end, in addition to heal
	quiet bool                   // nothing that the first end sends arrives in time
	size  int                    // length of the longest value written meanwhile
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
// receives: first one fault after the other, then random pairs of faults. It also kills the leader
// while one of its routes is stalled. By default only two random faults come before that; the long
// tests run all of them.
func TestFaults(t *testing.T) {
	t.Parallel()
	seed := *faultSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-faults.seed %d", seed)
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

// killedLeaders kills leaders until the machine was fast enough once for a valid result. Before each
// kill it calls before.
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
	t.Errorf("this machine was too slow to tell, %d times", clustertest.Attempts)
}
