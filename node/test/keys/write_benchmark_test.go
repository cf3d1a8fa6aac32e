package keys_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// BenchmarkThreeDisks: writers put keys through the leader of three nodes. Each node has its own
// simulated disk, which takes 1 ms for a sync. The directory for temporary files must be in memory,
// for example with TMPDIR=/dev/shm.
func BenchmarkThreeDisks(b *testing.B) {
	for _, writers := range []int{1, 64} {
		b.Run(fmt.Sprint("writers=", writers), func(b *testing.B) { benchmarkThreeDisks(b, writers) })
	}
}

func benchmarkThreeDisks(b *testing.B, writers int) {
	nodes := clustertest.StartCluster(b, 3)
	leader, _ := clustertest.Split(b, nodes)
	for _, n := range nodes {
		clustertest.Inside(n).Consensus.Store.SlowDown(time.Millisecond)
	}
	took := make([][]time.Duration, writers)
	var all sync.WaitGroup
	b.ResetTimer()
	for i := range writers {
		all.Go(func() {
			key, value := fmt.Sprint("key-", i), make([]byte, 128)
			for range b.N / writers {
				began := time.Now()
				if _, err := leader.Put(context.Background(), key, value); err != nil {
					b.Error(err)
					return
				}
				took[i] = append(took[i], time.Since(began))
			}
		})
	}
	all.Wait()
	b.StopTimer()
	times := slices.Sorted(slices.Values(slices.Concat(took...)))
	if len(times) == 0 {
		return
	}
	b.ReportMetric(float64(len(times))/b.Elapsed().Seconds(), "puts/s")
	b.ReportMetric(times[len(times)/2].Seconds()*1e3, "p50-ms")
	b.ReportMetric(times[len(times)*99/100].Seconds()*1e3, "p99-ms")
}
