package main

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestPeersTable checks the table and the goals, also when only some figures were wanted.
func TestPeersTable(t *testing.T) {
	c := comparison{
		name: "peers-2", title: "Two nodes", stores: []*store{watchcast, etcd, coreNATS},
		trials: []trial{
			{nil, []*store{watchcast, etcd}, []column{{"puts", "puts/s", "puts/s", []ratio{{watchcast, atLeast(2), etcd}}}}},
			{nil, nil, []column{{"latency", "ms", "ms", []ratio{{watchcast, atMost(0.5), etcd}, {etcd, atLeast(1), coreNATS}}}}},
			{nil, nil, []column{{"watches", "ms", "watches", []ratio{{watchcast, atMost(4), nil}, {etcd, atMost(6), nil}}}}},
			{nil, nil, []column{{"unwanted", "ms", "unwanted", nil}}},
		},
	}
	var text strings.Builder
	if err := c.print(&text, []result{
		{Name: "peers-2-puts", Value: 300, Compare: map[string]float64{"etcd": 100}, Samples: []float64{300, 100, 400}, Rounds: map[string][]float64{"etcd": {100, 100, 80}}},
		{Name: "peers-2-latency", Value: 3, Compare: map[string]float64{"etcd": 4, "core NATS": 2}, Samples: []float64{3}, Rounds: map[string][]float64{"etcd": {4}, "core NATS": {2}}},
		{Name: "peers-2-watches", Value: 5, Compare: map[string]float64{"etcd": 6}, Samples: []float64{5}, Rounds: map[string][]float64{"etcd": {6}}},
	}); err != nil {
		t.Fatal(err)
	}
	if want := `| Two nodes |         puts/s | ms | watches |
|-----------|---------------:|---:|--------:|
| Watchcast | 300 (100..400) |  3 |       5 |
| etcd      |  100 (80..100) |  4 |       6 |
| core NATS |                |  2 |         |

ok    peers-2-puts: Watchcast 3 (1..5) x etcd, goal >= 2
miss  peers-2-latency: Watchcast 0.75 x etcd, goal <= 0.5
ok    peers-2-latency: etcd 2 x core NATS, goal >= 1
miss  peers-2-watches: Watchcast 5, goal <= 4
ok    peers-2-watches: etcd 6, goal <= 6

`; text.String() != want {
		t.Errorf("got:\n%s\nwant:\n%s", text.String(), want)
	}
	latency := c.trials[1].columns[0]
	for _, x := range []struct {
		ours, theirs, core []float64
		missed             bool
	}{
		{[]float64{1, 9, 2}, []float64{4, 4, 5}, []float64{4, 4, 4}, false},
		{[]float64{3, 3, 3}, []float64{4, 4, 4}, []float64{4, 4, 4}, true},
		{[]float64{2, 2, 2}, []float64{4, 4, 4}, []float64{5, 5, 5}, true},
	} {
		found := latency.judge(map[string][]float64{"Watchcast": x.ours, "etcd": x.theirs, "core NATS": x.core})
		if found.missed != x.missed || len(found.compare) != 2 {
			t.Errorf("%v: missed is %v, compared with %v", x, found.missed, found.compare)
		}
	}
}

// relay is a store in memory. It skips every second change, but never the last one of a key.
type relay struct {
	mu       sync.Mutex
	watchers []func([]byte)
	deaf     bool // the first watcher receives nothing
	puts     int
}

func (r *relay) put(_ context.Context, _ string, value []byte) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.puts++
	if value[0] == 0 && r.puts%2 == 0 {
		return nil
	}
	for i, received := range r.watchers {
		if i > 0 || !r.deaf {
			received(value)
		}
	}
	return nil
}

func (r *relay) watch(_ context.Context, _ string, received func([]byte)) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.watchers = append(r.watchers, received)
	return nil
}

func (r *relay) close() {}

// TestDeliveriesOfAll checks that the measure fails if a watcher misses the last changes, but not
// if the store skips earlier ones.
func TestDeliveriesOfAll(t *testing.T) {
	for _, deaf := range []bool{false, true} {
		r := &relay{deaf: deaf}
		s := &store{dial: func(context.Context, string) (client, error) { return r, nil }}
		ctx, cancel := context.WithCancel(t.Context())
		if deaf {
			cancel()
		}
		v, err := s.deliveriesPerSecond(ctx, []*member{{}}, 3, 3*writers*4, time.Millisecond)
		if deaf && (err == nil || !strings.Contains(err.Error(), "the last changes did not reach")) || !deaf && (err != nil || v <= 0) {
			t.Errorf("deaf %v: %v deliveries/s, error %v", deaf, v, err)
		}
		cancel()
	}
}
