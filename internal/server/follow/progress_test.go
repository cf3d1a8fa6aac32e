package follow_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/cores"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestBusyKeyDoesNotStarveAListing: between any two requests, a listed key changes, and so may the next
// value and a short-lived key before it. The listing ends, and its revision keeps moving.
func TestBusyKeyDoesNotStarveAListing(t *testing.T) {
	const values = 30
	for _, c := range []struct {
		name             string
		counter, value   int // bytes
		busyValue, churn bool
	}{
		{name: "large values", counter: 10, value: 600_000},
		{name: "the largest values", counter: 10, value: largestValue},
		{name: "a large counter", counter: 30_000, value: 40_000},
		{name: "busy values", counter: 10, value: largestValue, busyValue: true},
		{name: "short-lived keys", counter: 10, value: 600_000, churn: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				w := newWorld(t, 128, 1<<30)
				key := func(i int) string { return fmt.Sprintf("app.v%02d", i) }
				w.put("app.counter", "")
				for i := range values {
					w.put(key(i), strings.Repeat("v", c.value))
				}
				l := newLoop(w.leader, "app.>")
				for replies := 0; len(l.keys) <= values; replies++ {
					if r := l.step(); r.err != nil {
						t.Fatal(r.err)
					}
					if replies > 10*values {
						t.Fatalf("the client has %d keys after %d replies", len(l.keys), replies)
					}
					w.put("app.counter", fmt.Sprintf("%*d", c.counter, replies))
					next := key(len(l.keys) - 1) // of the values; the counter came first
					if c.busyValue && len(l.keys) <= values && replies%2 == 0 {
						w.put(next, fmt.Sprintf("%*d", c.value, replies))
						w.put("app.counter", "")
					}
					if lock := key(len(l.keys)-2) + "-lock"; c.churn {
						w.put(lock, "")
						w.apply(fsm.Command{Op: fsm.CommandDelete, Key: lock})
					}
				}
				if resets := w.hub.Stats().Resets; resets > 0 {
					t.Errorf("the client was reset %d times", resets)
				}
			})
		})
	}
}

// TestEveryPageIsExact: with random writes between the requests, and pages that hold few entries, a
// client has exactly the keys of its position after each reply.
func TestEveryPageIsExact(t *testing.T) {
	for seed := range uint64(200) {
		synctest.Test(t, func(t *testing.T) {
			w, random := newWorld(t, 4096, 1<<30), rand.New(rand.NewPCG(seed, 0))
			store := make(map[string]string)
			states := map[uint64]map[string]string{w.Applied(): {}}
			write := func(keys int) {
				batch := fsm.Command{Op: fsm.CommandBatch}
				for _, i := range random.Perm(12)[:keys] {
					c := fsm.Command{Op: fsm.CommandDelete, Key: fmt.Sprint("k.", i)}
					if _, exists := store[c.Key]; exists && random.IntN(3) == 0 {
						delete(store, c.Key)
					} else {
						store[c.Key] = fmt.Sprintf("%*d", []int{1, 300, 2000}[random.IntN(3)], w.Applied())
						c.Op, c.Value = fsm.CommandPut, []byte(store[c.Key])
					}
					batch.Batch = append(batch.Batch, c)
				}
				states[w.apply(batch)] = maps.Clone(store)
			}
			write(10)
			l := newLoop(w.replica, "k.>")
			l.request.MaxBytes, l.request.Prev = 1000, seed%2 == 0
			for step := range 60 {
				before := maps.Clone(l.keys)
				r := l.step()
				if r.err != nil || r.reset != (step == 0) || r.bytes > 1000 && len(r.entries) > 1 {
					t.Fatalf("seed %d: request %d got %d bytes: %v", seed, step, r.bytes, r)
				}
				for _, e := range r.entries {
					old, had := before[e.key]
					if e.op == "was" && e.value != old || e.op == "delete" && !had || e.op == "put" && e.value == old {
						t.Fatalf("seed %d: a client with %s=%.10q got %v", seed, e.key, old, r)
					}
					if e.op == "put" {
						before[e.key] = e.value
					} else if e.op == "delete" {
						delete(before, e.key)
					}
				}
				at, _ := protocol.ParseFollowPosition(r.position)
				want := maps.Clone(states[at.Revision])
				maps.DeleteFunc(want, func(key, _ string) bool { return at.After != "" && key > at.After })
				if at.Steps == 0 && !maps.Equal(l.keys, want) {
					t.Fatalf("seed %d: after %v, the client has %.10q, want %.10q", seed, r, l.keys, want)
				}
				for range random.IntN(3) {
					write(1 + random.IntN(2))
				}
			}
		})
	}
}

// TestFleetGetsALargeValue: the node needs longer for all replies than a client waits for one. It sends
// the value once to each client, at its full rate, and to none that has left.
func TestFleetGetsALargeValue(t *testing.T) {
	const (
		fleet, size = 3000, 500_000
		timeout     = 10 * time.Second
		needed      = fleet * size * time.Second / 160e6
	)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 64, 1<<30)
		first := newLoop(w.leader, "k")
		first.step()
		var loops sync.WaitGroup
		for range fleet {
			loops.Go(func() {
				l := first.clone()
				for l.request.Wait = 2 * time.Second; len(l.keys) == 0; {
					sent := time.Now()
					if r := l.step(); time.Since(sent) > timeout/2 {
						t.Errorf("a request with 2 s got %v after %v", r, time.Since(sent))
						return
					} else if r.err != nil {
						time.Sleep(50 * time.Millisecond)
					}
				}
			})
		}
		time.Sleep(1500 * time.Millisecond)
		began := time.Now()
		w.put("k", strings.Repeat("v", size))
		loops.Wait()
		if took := time.Since(began); took > needed*11/10 {
			t.Errorf("the fleet had the value after %v, and the rate limit needs %v", took, needed)
		}
	})
}

// TestFleetOfSearchesFinishes: loops that all differ return together, and each read takes many turns. Those
// would take longer than a client waits if they all shared the turns.
func TestFleetOfSearchesFinishes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 64, 1<<30)
		w.searchTurns = func(uint64) int { return 12 }
		w.put("k", "v")
		var loops sync.WaitGroup
		for i := range 1000 * cores.Half() {
			loops.Go(func() {
				l := newLoop(w.replica, fmt.Sprint("k\nown.", i))
				l.request.Position = "1-c1"
				for began := time.Now(); len(l.keys) == 0; time.Sleep(time.Second) {
					sent := time.Now()
					if r := l.step(); time.Since(sent) > 10*time.Second || time.Since(began) > 2*time.Minute {
						t.Errorf("%v after its start, a loop got %v after %v", time.Since(began), r, time.Since(sent))
						return
					}
				}
			})
		}
		loops.Wait()
	})
}

// TestLoopThatKeepsUpPassesAFleet: it waits neither for the places of a fleet that starts or has missed a
// few large batches, nor for that fleet's first turns.
func TestLoopThatKeepsUpPassesAFleet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 1<<16, 1<<30)
		w.put("other", "")
		left, batch := w.Applied(), fsm.Command{Op: fsm.CommandBatch}
		for i := range 1000 {
			batch.Batch = append(batch.Batch, fsm.Command{Op: fsm.CommandPut, Key: fmt.Sprint("other.", i)})
		}
		for range 20 {
			w.apply(batch)
		}
		recent := newLoop(w.leader, "k")
		recent.step()
		w.put("k", "v")
		w.listTime.Store(int64(time.Millisecond))
		w.searchTurns = func(after uint64) int {
			if after == left {
				return 1000
			}
			return 2
		}
		for i := range 1000 * runtime.GOMAXPROCS(0) {
			l := newLoop(w.leader, fmt.Sprint("own.", i))
			l.request.Position = fmt.Sprint(left, "-c1")
			l.send()
			newLoop(w.leader, fmt.Sprint("new.", i, ".>")).send()
		}
		time.Sleep(100 * time.Millisecond)
		sent := time.Now()
		if r := recent.step(); len(r.entries) != 1 || time.Since(sent) > 500*time.Millisecond {
			t.Errorf("the loop that keeps up got %v after %v", r, time.Since(sent))
		}
	})
}

// TestFleetStartsOnASlowLeader: one read for each loop takes longer than a client waits, and the values
// need a proof from a distant quorum, which may even outlast its lifetime. The loops start one at a time.
func TestFleetStartsOnASlowLeader(t *testing.T) {
	for _, proofTime := range []time.Duration{200 * time.Millisecond, 1200 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			const limit = 40 * time.Second // four times the reads and their pauses
			w := newWorld(t, 64, 1<<30)
			w.put("k", "v")
			w.listTime.Store(int64(5 * time.Millisecond))
			w.proofTime.Store(int64(proofTime))
			fleet, began := 1000*cores.Half(), time.Now()
			var loops sync.WaitGroup
			for i := range fleet {
				loops.Go(func() {
					l := newLoop(w.leader, fmt.Sprint("k\nown.", i))
					for len(l.keys) == 0 && time.Since(began) < limit {
						l.step()
					}
				})
				time.Sleep(time.Second / time.Duration(fleet))
			}
			if loops.Wait(); time.Since(began) >= limit {
				t.Errorf("with proofs of %v, %d loops had not started after %v", proofTime, fleet, limit)
			}
		})
	}
}

// TestSlowSearchesFinish: more loops return than there are places, and each search outlasts a proof.
func TestSlowSearchesFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 64, 1<<30)
		w.put("k", "v")
		w.put("k", "w")
		w.proofTime.Store(int64(200 * time.Millisecond))
		w.searchTurns = func(uint64) int { return 1500 }
		var loops sync.WaitGroup
		for i := range 40 {
			loops.Go(func() {
				l := newLoop(w.replica, fmt.Sprint("k\nown.", i))
				l.request.Position, l.request.Wait = "1-c1", time.Minute
				for began := time.Now(); len(l.keys) == 0; l.step() {
					if time.Since(began) > 5*time.Minute {
						t.Error("a loop has not finished after five minutes")
						return
					}
				}
			})
		}
		loops.Wait()
	})
}

// TestQueuedFleetHearsOfAPartition: no proof ends, and none holds up the others.
func TestQueuedFleetHearsOfAPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 64, 1<<30)
		w.put("k", "v")
		w.proofTime.Store(int64(time.Hour))
		var loops sync.WaitGroup
		for i := range 300 {
			loops.Go(func() {
				sent := time.Now()
				r := newLoop(w.leader, fmt.Sprint("k\nown.", i)).step()
				if !errors.Is(r.err, &protocol.Error{Code: protocol.CodeUnavailable}) || time.Since(sent) > 3*time.Second {
					t.Errorf("a loop got %v after %v", r, time.Since(sent))
				}
			})
		}
		loops.Wait()
	})
}

// TestIdleLoopsLeaveRoomForAChange: a loop finds no memory in which to wait, but gets what it lacks. It does
// not repeat a search.
func TestIdleLoopsLeaveRoomForAChange(t *testing.T) {
	for _, prefixes := range []int{1, 2000} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 64, 8<<20)
			late := newLoop(w.leader, "k")
			late.step()
			for i := range 2200 {
				l := late.clone()
				l.request.Patterns = fmt.Sprint("own.", i%prefixes)
				l.send()
				synctest.Wait()
			}
			w.put("other", "")
			left := late.request.Position
			w.searchTurns = func(after uint64) int { return 2 }
			if r := late.step(); r.err != nil || r.position == left || r.last {
				t.Fatalf("an idle request got %v after a search, want only a later position", r)
			}
			if r := late.step(); !errors.Is(r.err, &protocol.Error{Code: protocol.CodeBusy}) {
				t.Fatalf("the next one got %v, want 429", r)
			}
			w.put("k", "v")
			if r := late.step(); len(r.entries) != 1 {
				t.Errorf("a request that lacks a change got %v", r)
			}
		})
	}
}

// TestNoReadForAClientThatHasLeft: a request that gets no turn is rejected a second after its time.
func TestNoReadForAClientThatHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 64, 1<<30)
		for range cores.Half() {
			release, err := w.pace.Take(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			defer release()
		}
		sent := time.Now()
		r := newLoop(w.leader, "k").step()
		if took := time.Since(sent); !errors.Is(r.err, &protocol.Error{Code: protocol.CodeBusy}) || took != 6*time.Second || w.reads.Load() > 0 {
			t.Errorf("a request with 5 s got %v after %v and %d reads, want 429 after 6 s and none", r, took, w.reads.Load())
		}
	})
}

// TestIdlePollDoesNotGrow: loops that take turns keep one poll alive for as long as nothing is written.
func TestIdlePollDoesNotGrow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, 64, 1<<30)
		l := newLoop(w.replica, "k")
		l.step()
		patient := l.clone()
		patient.request.Wait, l.request.Wait = time.Minute, time.Millisecond
		patient.send()
		objects := func(requests int) int64 {
			for range requests {
				l.step()
			}
			var m runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&m)
			return int64(m.HeapObjects)
		}
		if before, after := objects(100), objects(10_000); after-before > 5000 {
			t.Errorf("10,000 requests left %d objects behind", after-before)
		}
	})
}

// TestWriteWakesOnlyMatchingRequests: that holds with more patterns than one watcher accepts, and with
// some that overlap.
func TestWriteWakesOnlyMatchingRequests(t *testing.T) {
	many := []string{"last"}
	for i := range 40 {
		many = append([]string{fmt.Sprint("k", i, ".*")}, many...)
	}
	for _, patterns := range []string{"last", strings.Join(many, "\n"), "a.>\na.b\nlast", "last\nlast"} {
		synctest.Test(t, func(t *testing.T) {
			w := newWorld(t, 64, 1<<30)
			l := newLoop(w.leader, patterns)
			l.step()
			l.send()
			synctest.Wait()
			reads := w.reads.Load()
			w.put("other", "")
			synctest.Wait()
			if more := w.reads.Load() - reads; more > 0 {
				t.Errorf("%q: another key's put caused %d reads", patterns, more)
			}
			w.put("last", "1")
			synctest.Wait()
			if len(l.replies) == 0 || len((<-l.replies).entries) != 1 {
				t.Errorf("%q: a matching put was not sent", patterns)
			}
			if watchers := w.registry.Len(); watchers > 0 {
				t.Errorf("%q: %d watchers outlive the request", patterns, watchers)
			}
		})
	}
}
