package kvapi

import (
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/service"
)

// streams is the state that all watches over HTTP share.
type streams struct {
	most  int64
	open  atomic.Int64
	turns chan struct{} // for live events; see turn
	pace  *service.Pace // for streams that are catching up

	// Caches of encoded changes, so that a change is encoded once for all streams. Long ones have a
	// smaller cache.
	recent [1024]atomic.Pointer[encoded]
	long   [4]atomic.Pointer[encoded]
}

type encoded struct {
	event *fanout.Event
	text  []byte // the "data:" line of the event
}

const longText = 8 << 10 // values above this many bytes go to the cache for long ones

// enter counts a new stream, and returns false if there are too many.
func (s *streams) enter() bool {
	if s.open.Add(1) <= s.most {
		return true
	}
	s.leave()
	return false
}

func (s *streams) leave() { s.open.Add(-1) }

// longTurn is the longest time that a stream keeps others waiting, for example because its client reads
// slowly.
const longTurn = time.Millisecond

// newTurns returns a semaphore for streams that are sending. It admits half as many as there are
// processors. Otherwise the thousands of streams that one change wakes would delay everything else that
// the node does.
func newTurns() chan struct{} { return make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2)) }

// turn waits until the stream may send. The stream must call over when it has finished.
func (s *streams) turn() (over func()) {
	s.turns <- struct{}{}
	end := func() { <-s.turns }
	late := time.AfterFunc(longTurn, end)
	return func() {
		if late.Stop() {
			end()
		}
	}
}

// data returns the "data:" line for a change.
func (s *streams) data(e *fanout.Event) []byte {
	slots := s.recent[:]
	if len(e.Value) > longText {
		slots = s.long[:]
	}
	slot := &slots[(e.Revision+uint64(e.Batch))%uint64(len(slots))]
	if known := slot.Load(); known != nil && known.event == e {
		return known.text
	}
	text := lineOf(e).append([]byte("data: "))
	slot.Store(&encoded{e, text})
	return text
}

// buffers holds buffers for streams that are sending. An idle stream has none, which saves memory.
var buffers = sync.Pool{New: func() any { return new([]byte) }}
