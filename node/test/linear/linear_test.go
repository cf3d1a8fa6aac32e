package linear

import (
	"context"
	"flag"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

var (
	duration = flag.Duration("linear.time", longtest.Pick(2*time.Second, 8*time.Second), "how long each test of linearizability makes faults")
	chosen   = flag.Uint64("linear.seed", 0, "what to make the faults and requests from; 0 for a new one")
)

// torture runs clients while faults come and go, then reads all keys, and checks the history.
func torture(t *testing.T, c cluster, net network, clients, readers []api, last api) {
	t.Helper()
	seed := *chosen
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("-linear.seed=%d", seed)
	l := &load{t: t, history: newHistory()}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for i, a := range clients {
		wg.Go(func() { l.client(ctx, i, seed, a) })
	}
	for i, a := range readers {
		wg.Go(func() { l.reader(ctx, len(clients)+i, seed, a) })
	}
	wait.Eventually(t, "the clients get on", func() bool { return l.done.Load() > 100 })

	f := &faults{t: t, cluster: c, net: net, rng: rand.New(rand.NewPCG(seed, 0))}
	breaking, stop := context.WithTimeout(ctx, *duration)
	defer stop()
	f.run(breaking)
	t.Logf("faults: %s", f)

	mended := l.done.Load()
	wait.Eventually(t, "the clients get on again", func() bool { return l.done.Load() > mended+100 })
	cancel()
	wg.Wait()
	reading, enough := context.WithTimeout(context.Background(), wait.Patience)
	defer enough()
	l.readAll(reading, len(clients)+len(readers), last)
	l.history.mustHold(t)
}
