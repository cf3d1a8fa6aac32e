package follow

import (
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/scan"
)

// Hub holds the requests of all servers in a process, which share their memory, their turns and the
// node's link. Create one with [NewHub].
type Hub struct {
	scans *scan.Queue
	burst *burst

	shortSearches, longSearches places

	waiting, replies, resets, rejections atomic.Int64

	mu    sync.Mutex
	polls map[pollKey]*poll
	bytes int64 // of the polls and their requests
}

// NewHub returns a hub without any requests. No other reader should use its pace, or a change would
// wait for large lists.
func NewHub(pace scan.Pace) *Hub {
	return &Hub{
		scans: scan.NewQueue(pace), burst: newBurst(), polls: make(map[pollKey]*poll),
		shortSearches: make(places, maxSearches), longSearches: make(places, maxSearches),
	}
}

// Stats counts the requests of a [Hub].
type Stats struct {
	Waiting    int64 // have no reply yet
	Replies    int64 // have got a position
	Resets     int64 // of those, had sent a position and must start over
	Rejections int64 // have got an error
}

// Stats returns the current counts.
func (h *Hub) Stats() Stats {
	return Stats{h.waiting.Load(), h.replies.Load(), h.resets.Load(), h.rejections.Load()}
}

// Recheck makes the idle requests notice that the watchers of their store have become stale.
func (h *Hub) Recheck() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.polls {
		timing.Wake(p.wake)
	}
}

// Watchers returns the in-process watchers that only wake waiting requests.
func (h *Hub) Watchers() (all []*fanout.Watcher) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, p := range h.polls {
		all = append(all, p.watchers...)
	}
	return all
}
