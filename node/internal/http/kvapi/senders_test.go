package kvapi

import (
	"context"
	"io"
	"net/http"
	"runtime"
	"runtime/debug"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
	"weak"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// slowStart is a store whose watches take longer to start than a stream may be silent.
type slowStart struct{ fake }

func (s slowStart) Watch(ctx context.Context, pattern string, options ...fanout.WatchOption) (*fanout.Watcher, error) {
	time.Sleep(keepAlive)
	return s.fake.Watch(ctx, pattern, options...)
}

// TestKeepAliveIsDueAtTheStart: the timer of such a stream must not hand it to the senders before
// it is set up.
func TestKeepAliveIsDueAtTheStart(t *testing.T) {
	defer debug.SetGCPercent(debug.SetGCPercent(5)) // the collector interrupts streams while they start
	synctest.Test(t, func(t *testing.T) {
		const streams = 500
		store, h, l := serve(t, streams)
		h.node = serving{slowStart{store}}
		var clients sync.WaitGroup
		for range streams {
			clients.Go(func() {
				conn, r := l.watch(t, "match=a")
				conn.SetReadDeadline(time.Now().Add(time.Minute))
				if _, err := r.ReadString('\n'); err != nil {
					t.Error(err)
				}
			})
		}
		clients.Wait()
	})
}

// buggy is a store with a function that streams call, and that can panic once.
type buggy struct {
	fake
	panics atomic.Bool
}

func (s *buggy) Stale() bool {
	if s.panics.Swap(false) {
		panic("a bug")
	}
	return false
}

// TestPanicEndsOnlyItsStream: as in any handler, it must not end the process.
func TestPanicEndsOnlyItsStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, h, l := serve(t, 2)
		broken := &buggy{fake: store}
		h.node = serving{broken}
		conn, r := l.watch(t, "match=a")
		conn.SetReadDeadline(time.Now().Add(time.Minute))
		broken.panics.Store(true)
		store.put("other", "")
		if _, err := io.Copy(io.Discard, r); err != io.ErrUnexpectedEOF {
			t.Errorf("the stream ended with %v; want it cut off", err)
		}
		_, r = l.watch(t, "match=a")
		found := findNeedle(r)
		store.put("a", needle)
		awaitNeedle(t, found)
	})
}

func awaitNeedle(t *testing.T, found <-chan struct{}) {
	t.Helper()
	select {
	case <-found:
	case <-time.After(time.Minute):
		t.Fatal("a healthy stream did not receive the change")
	}
}

// TestManyStuckStreamsDelayOthersLittle: when a thousand clients stop reading together, their long
// turns do not add up.
func TestManyStuckStreamsDelayOthersLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stuck = 1000
		store, _, l := serve(t, 2*stuck)
		var healthy []<-chan struct{}
		for i := range stuck {
			l.watch(t, "match=a")
			if i%10 == 0 {
				_, r := l.watch(t, "match=a")
				healthy = append(healthy, findNeedle(r))
			}
		}
		synctest.Wait()
		began := time.Now()
		store.put("a", needle)
		for _, found := range healthy {
			awaitNeedle(t, found)
		}
		if took := time.Since(began); took > stuck/8*longTurn {
			t.Errorf("%d stuck streams delayed a change by %v; want at most %v", stuck, took, stuck/8*longTurn)
		}
	})
}

// settledHeap returns the size of the heap once every stream has had its turn.
func settledHeap() int64 {
	time.Sleep(time.Second)
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// TestStuckStreamsShareAValue: streams whose clients have stopped reading do not each hold a copy
// of a large value.
func TestStuckStreamsShareAValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const stuck, size = 200, 60_000
		store, _, l := serve(t, stuck)
		for range stuck {
			l.watch(t, "match=a")
		}
		before := settledHeap()
		store.put("a", strings.Repeat("x", size))
		if each := (settledHeap() - before) / stuck; each > size/4 {
			t.Errorf("each stuck stream holds %d bytes for a value of %d; want them to share it", each, size)
		}
	})
}

// TestSendersReturnToTheirLimit: helpers exit once the stuck streams are gone, even if the queue
// never empties. Otherwise they would keep competing with Raft.
func TestSendersReturnToTheirLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &senders{limit: 1}
		running := func() int {
			s.mu.Lock()
			defer s.mu.Unlock()
			return s.running
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		unstuck, release := context.WithCancel(ctx)
		defer release()
		for range 1000 {
			j := &job{senders: s, step: func() (bool, error) {
				<-unstuck.Done()
				time.Sleep(longTurn / 2)
				return ctx.Err() != nil, nil
			}}
			j.wake()
		}
		time.Sleep(3 * maxHelpers * longTurn)
		if got := running(); got != 1+maxHelpers {
			t.Errorf("%d senders run while streams keep getting stuck; want %d", got, 1+maxHelpers)
		}
		release()
		time.Sleep(2 * helpTurns * longTurn)
		if got := running(); got != 1 {
			t.Errorf("%d senders run after the streams have recovered; want 1", got)
		}
		cancel()
		time.Sleep(time.Second) // until the queue is empty
	})
}

// TestEndedStreamIsCollected runs outside a bubble, because watchers have no finalizer inside one.
func TestEndedStreamIsCollected(t *testing.T) {
	_, h, l := serve(t, 1)
	var watcher atomic.Value
	h.Watching = func(*http.Request) func(*fanout.Watcher) func() {
		return func(w *fanout.Watcher) func() {
			watcher.Store(weak.Make(w))
			return func() {}
		}
	}
	conn, _ := l.watch(t, "match=a")
	conn.Close()
	wait.Eventually(t, "the watcher is collected", func() bool {
		runtime.GC()
		return watcher.Load().(weak.Pointer[fanout.Watcher]).Value() == nil
	})
}

// TestStreamWaitsForALaggingNode: a watcher that is ahead of the ring still replays when the senders
// take over, and the ring wakes it differently than the dispatcher does.
func TestStreamWaitsForALaggingNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store, _, l := serve(t, 1)
		store.revision = 5
		_, r := l.watch(t, "match=a", "Last-Event-ID: 5")
		found := findNeedle(r)
		synctest.Wait()
		began := time.Now()
		store.put("a", needle)
		if awaitNeedle(t, found); time.Since(began) >= time.Second {
			t.Errorf("the change took %v; want it to arrive before the next keepalive", time.Since(began))
		}
	})
}
