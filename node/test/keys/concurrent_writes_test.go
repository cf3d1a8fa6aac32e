package keys_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestConcurrentWriters: many goroutines write a few keys. Their results match what two kinds of
// in-process watchers and a NATS subscriber receive.
func TestConcurrentWriters(t *testing.T) {
	t.Parallel()
	const writers, each, keys = 64, 25, 8
	n := clustertest.StartReady(t, clustertest.Single(t))
	all := clustertest.Watch(t, n, ">", fanout.WithBuffer(writers*each))
	published := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">")
	one, err := n.WatchKey(context.Background(), "key.0", fanout.WithBuffer(writers*each))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(one.Stop)

	var (
		wg    sync.WaitGroup
		mu    sync.Mutex
		wrote = make(map[uint64]string) // revision to value
		newer = make(map[string]uint64) // key to newest revision
		last  uint64
	)
	for i := range writers {
		wg.Go(func() {
			var before uint64
			for j := range each {
				key, value := fmt.Sprintf("key.%d", (i+j)%keys), fmt.Sprintf("%d/%d", i, j)
				revision, err := n.Put(wait.Bounded(t), key, []byte(value))
				if err != nil || revision <= before {
					t.Errorf("put: revision %d after %d, %v", revision, before, err)
					return
				}
				before = revision
				mu.Lock()
				if wrote[revision] != "" {
					t.Errorf("two writes have revision %d", revision)
				}
				wrote[revision] = key + "=" + value
				newer[key] = max(newer[key], revision)
				last = max(last, revision)
				mu.Unlock()
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		return
	}

	check := func(who string, next func(i int) *fanout.Event, count int, wanted func(key string) bool) {
		t.Helper()
		var before uint64
		chain := make(map[string]uint64)
		for i := range count {
			e := next(i)
			if got := e.Key + "=" + string(e.Value); wrote[e.Revision] != got || !wanted(e.Key) {
				t.Fatalf("%s received %s at revision %d, want %q", who, got, e.Revision, wrote[e.Revision])
			}
			if e.Revision <= before || e.PrevRevision != chain[e.Key] {
				t.Fatalf("%s received revision %d (previous %d) after %d, and the key was at %d", who, e.Revision, e.PrevRevision, before, chain[e.Key])
			}
			before, chain[e.Key] = e.Revision, e.Revision
		}
	}
	any := func(string) bool { return true }
	events := published.Seen(last)
	if len(events) != writers*each {
		t.Fatalf("%d events were published; want %d", len(events), writers*each)
	}
	check("the subscriber", func(i int) *fanout.Event { return events[i] }, len(events), any)
	check("the watcher of all", func(int) *fanout.Event { return clustertest.Next(t, all) }, writers*each, any)
	check("the watcher of a key", func(int) *fanout.Event { return clustertest.Next(t, one) }, writers*each/keys, func(key string) bool { return key == "key.0" })
	for key, revision := range newer {
		if e, err := n.Get(wait.Bounded(t), key); err != nil || e.Revision != revision {
			t.Errorf("%s is at revision %d, %v; want the newest write, %d", key, e.Revision, err, revision)
		}
	}
}

// TestReadsSeeWrites: a read sees a write that another goroutine has just finished.
func TestReadsSeeWrites(t *testing.T) {
	t.Parallel()
	const readers, writes = 8, 200
	n := clustertest.StartReady(t, clustertest.Single(t))
	conn := clustertest.Connect(t, n.NATSURL())
	read := [2]func() (uint64, error){
		func() (uint64, error) {
			e, err := n.Get(wait.Bounded(t), "k")
			return e.Revision, err
		},
		func() (uint64, error) {
			reply, err := conn.RequestWithContext(wait.Bounded(t), "kv.get.k", nil)
			if err != nil {
				return 0, err
			}
			return clustertest.RevisionOf(reply)
		},
	}
	revisions := make(chan uint64)
	var wg sync.WaitGroup
	for i := range readers {
		wg.Go(func() {
			for revision := range revisions {
				at, err := read[i%2]()
				if err != nil || at < revision {
					t.Errorf("read revision %d, %v, after revision %d was acknowledged", at, err, revision)
				}
			}
		})
	}
	for i := range writes {
		revisions <- clustertest.Put(t, n, "k", fmt.Sprint(i))
	}
	close(revisions)
	wg.Wait()
}

// TestCompareAndSwap: a counter with conditional writes loses no increment.
func TestCompareAndSwap(t *testing.T) {
	t.Parallel()
	const writers, each = 8, 10
	n := clustertest.StartReady(t, clustertest.Single(t))
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for done := 0; done < each; {
				e, err := n.Get(wait.Bounded(t), "count")
				if err != nil && !errors.Is(err, fsm.ErrNotFound) {
					t.Errorf("get: %v", err)
					return
				}
				switch _, err := n.Put(wait.Bounded(t), "count", append(e.Value[:len(e.Value):len(e.Value)], 'x'), node.IfRevision(e.Revision)); {
				case err == nil:
					done++
				case !errors.Is(err, fsm.ErrConflict):
					t.Errorf("put: %v", err)
					return
				}
			}
		})
	}
	wg.Wait()
	if e, err := n.Get(wait.Bounded(t), "count"); err != nil || len(e.Value) != writers*each {
		t.Fatalf("counted to %d, %v; want %d", len(e.Value), err, writers*each)
	}
}

// TestCompletedWritesAreNotInFlight: a write that has returned, with any result, no longer counts
// as in flight.
func TestCompletedWritesAreNotInFlight(t *testing.T) {
	n := clustertest.StartReady(t, clustertest.Single(t))
	for i := range 2 * consensus.FreeWrites {
		if _, err := n.CompareAndSet(t.Context(), "k", uint64(i%2*1_000_000), []byte("v")); i > 0 && err == nil {
			t.Fatal("CompareAndSet succeeded with the wrong revision")
		}
	}
	wait.Eventually(t, "nothing is in flight", func() bool { return clustertest.Inside(n).Consensus.Inflight.Count() == 0 })
}

// TestDiskFailureUnderLoad: a node whose disk fails during many writes completes each of them, and
// can be closed. Raft alone would never complete those in its queues when it shuts down.
func TestDiskFailureUnderLoad(t *testing.T) {
	t.Parallel()
	for _, writers := range []int{8, 64, 300} {
		n := clustertest.StartReady(t, clustertest.Single(t))
		var wg sync.WaitGroup
		var puts atomic.Int64
		for range writers {
			wg.Go(func() {
				for {
					if _, err := n.Put(context.Background(), "k", make([]byte, 100)); err != nil {
						return
					}
					puts.Add(1)
				}
			})
		}
		wait.Eventually(t, "the writers make progress", func() bool { return puts.Load() > int64(10*writers) })
		clustertest.Inside(n).Consensus.Store.FailWrite(syscall.ENOSPC)
		wait.Within(t, "every write", func() struct{} {
			wg.Wait()
			return struct{}{}
		})
		if _, err := n.Put(wait.Bounded(t), "k", nil); !errors.Is(err, node.ErrStorage) {
			t.Errorf("the next write = %v, want ErrStorage", err)
		}
		wait.Within(t, "the node closes", n.Close)
	}
}

// TestDiskFailureWhileApplying: a node's disk fails while its state machine is behind. The node
// completes the writes that are still to be applied, however long that takes.
func TestDiskFailureWhileApplying(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	r := clustertest.Inside(n).Consensus.Raft
	held := clustertest.Inside(n).Consensus.Compaction.Hold() // blocks the state machine
	defer held()
	answers := make(chan error)
	const writes = 10
	for range writes { // each write has its own batch; the first one is being applied
		last := r.LastIndex()
		go func() {
			_, err := n.Put(context.Background(), "k", nil)
			answers <- err
		}()
		wait.Eventually(t, "the entry is handed to the state machine", func() bool { return r.AppliedIndex() > last })
	}
	clustertest.Inside(n).Consensus.Store.FailWrite(syscall.ENOSPC)
	wait.Receive(t, "the node fails", n.Failed())
	last := r.LastIndex()
	future := r.Apply(nil, 0) // fails, because the log cannot be written
	if err := future.Error(); err == nil || r.LastIndex() != last {
		t.Fatalf("error = %v and last index = %d; want an error and still %d", err, r.LastIndex(), last)
	}
	wait.Eventually(t, "an election timeout passes", func() bool { return r.State() == raft.Candidate || r.State() == raft.Shutdown })
	held()
	wait.Within(t, "every write", func() struct{} {
		for range writes {
			if err := <-answers; err != nil {
				t.Errorf("a write that a quorum had stored failed: %v", err)
			}
		}
		return struct{}{}
	})
	wait.Within(t, "the node closes", n.Close)
}

// TestPutAllocatesNoCommand: a put without options does not allocate its command.
func TestPutAllocatesNoCommand(t *testing.T) {
	value := []byte("v")
	if n := testing.AllocsPerRun(100, func() { node.OpPut("k", value) }); n != 0 {
		t.Errorf("OpPut made %v allocations, want 0", n)
	}
}
