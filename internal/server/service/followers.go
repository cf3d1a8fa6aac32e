package service

import (
	"context"
	"runtime"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/scan"
)

// Followers holds the follow requests of all services in a process, which share their memory, their
// turns and the node's link. Create one with [NewFollowers].
type Followers struct {
	scans *scan.Queue // with a pace of its own, so that a change does not wait for large lists
	burst burst

	mu      sync.Mutex
	polls   map[pollKey]*poll
	bytes   int64                  // of the polls and their requests
	samples map[*FollowSample]bool // those in progress
}

// NewFollowers returns Followers without any requests.
func NewFollowers() *Followers {
	pace := newPace(max(1, runtime.GOMAXPROCS(0)/2))
	return &Followers{scans: scan.NewQueue(pace), polls: make(map[pollKey]*poll), samples: make(map[*FollowSample]bool)}
}

// FollowSample describes the follow loops of a process.
type FollowSample struct {
	// Loops counts the waiting requests by their patterns, which are one per line. Patterns whose
	// requests all had their replies count once.
	Loops map[string]int
	// Watchers are the in-process watchers that only wake those requests.
	Watchers []*fanout.Watcher
}

// Sample starts to note the patterns of the requests that are served, because a busy loop rarely has one waiting.
// Call finish once.
func (f *Followers) Sample() (finish func() FollowSample) {
	sample := &FollowSample{Loops: make(map[string]int)}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.samples[sample] = true
	return func() FollowSample {
		f.mu.Lock()
		defer f.mu.Unlock()
		delete(f.samples, sample)
		for _, p := range f.polls {
			p.countIn(sample)
			if w := p.watcher.Load(); w != nil {
				sample.Watchers = append(sample.Watchers, w)
			}
		}
		for patterns, waiting := range sample.Loops {
			sample.Loops[patterns] = max(waiting, 1)
		}
		return *sample
	}
}

// countIn adds the poll's waiting requests to a sample. The caller holds mu.
func (p *poll) countIn(sample *FollowSample) {
	if p.valid.Load() {
		sample.Loops[p.key.patterns] += p.collected + len(p.arrivals)
	}
}

// Limits of a [burst].
const (
	burstBytes = 4 << 20
	burstTime  = 25 * time.Millisecond
	// longestYield keeps a full link from stopping the replies altogether.
	longestYield = time.Second
)

// burst limits the rate of replies that need no acknowledgement. A large value for a thousand
// clients would otherwise pile up in the NATS server, and in the routes that also carry writes.
type burst struct {
	mu    sync.Mutex // held during a pause, which applies to all senders
	began time.Time
	bytes int
}

// spend counts bytes that were sent. After each burstBytes, it waits for the rest of burstTime, and
// then while the link is full. linkIsFull may be nil.
func (b *burst) spend(ctx context.Context, bytes int, linkIsFull func() bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.bytes += bytes; b.bytes < burstBytes {
		return
	}
	timing.Sleep(ctx, burstTime-time.Since(b.began))
	for range longestYield / burstTime {
		if linkIsFull == nil || !linkIsFull() || !timing.Sleep(ctx, burstTime) {
			break
		}
	}
	b.began, b.bytes = time.Now(), 0
}
