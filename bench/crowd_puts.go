package main

import (
	"context"
	"fmt"
	"time"
)

const (
	fewWatches       = 3 // the baseline
	crowdConnections = 300
	crowdWriters     = 16
)

// crowdPuts compares the puts of Watchcast beside 3,000 idle watches with those beside 3. The
// watches come and go at one cluster, because two clusters differ by more than the watches cost.
var crowdPuts = &measure{
	name:    "crowd-puts",
	figures: []figure{{"crowd-puts", "ratio", atLeast(0.95)}},
	full:    size{samples: 12, watchers: 3000, duration: 8 * time.Second},
	tiny:    size{samples: 1, watchers: 6, duration: 500 * time.Millisecond},
	run: func(ctx context.Context, e env, s size) ([]finding, error) {
		p, err := watchcast.start(ctx, e.dir, 3)
		if err != nil {
			return nil, err
		}
		defer p.stop()
		beside := func(watches int) func() (float64, error) {
			return func() (float64, error) { return watchcast.putsBeside(ctx, p.members, watches, s.duration) }
		}
		if _, err := beside(fewWatches)(); err != nil { // warm-up, so that files and heaps have grown
			return nil, err
		}
		rates, err := interleave(ctx, s.samples, beside(s.watchers), beside(fewWatches))
		if err != nil {
			return nil, err
		}
		return []finding{besideFew(s.watchers, rates[0], rates[1])}, nil
	},
}

// besideFew returns what part the puts beside many watches are of those beside few.
func besideFew(watches int, many, few []float64) finding {
	return finding{samples: ratios(many, few), compare: map[string]float64{
		fmt.Sprintf("beside %d, puts/s", watches): median(many),
		"beside 3, puts/s":                        median(few),
	}}
}

// putsBeside returns how many keys 16 clients put a second, in the time d, beside watches of other
// keys.
func (s *store) putsBeside(ctx context.Context, members []*member, watches int, d time.Duration) (float64, error) {
	anywhere := failoverURLs(members)
	putters, err := s.clients(ctx, anywhere, crowdWriters)
	if err != nil {
		return 0, err
	}
	defer hangUp(putters)
	audience, err := s.clients(ctx, anywhere, min(watches, crowdConnections))
	if err != nil {
		return 0, err
	}
	defer hangUp(audience)
	if err := inParallel(watches, len(audience), func(i int) error { // one goroutine per client
		return audience[i%len(audience)].watch(ctx, "crowd.", func([]byte) {})
	}); err != nil {
		return 0, err
	}
	puts, stop := keepPutting(ctx, putters)
	await(ctx, time.After(d/2)) // the watches verify once after their start
	began, before := time.Now(), puts.Load()
	await(ctx, time.After(d))
	return rate(int(puts.Load()-before), time.Since(began)), stop()
}
