package proposer

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// model is a queue in front of a list that stands for Raft. Each write's request ID is its number.
type model struct {
	*queue
	t *testing.T

	mu       sync.Mutex
	proposed []fsm.Command
	turns    []turn // of the writes in flight, oldest first
}

func withModel(t *testing.T, memory int64, test func(*model)) {
	synctest.Test(t, func(t *testing.T) {
		m := &model{t: t}
		m.queue = newQueue(func(c fsm.Command) pending {
			m.mu.Lock()
			defer m.mu.Unlock()
			m.proposed = append(m.proposed, c)
			return pending{}
		}, memory, 0)
		test(m)
	})
}

func (m *model) started(p pending) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.turns = append(m.turns, p.turn)
}

// send is [Term.Start] without renewals and retries. The waiter is nil if the write did not wait.
func (m *model) send(sender string, c fsm.Command) (*waiter, error) {
	if p, ok := m.try(sender, &c); ok {
		m.started(p)
		return nil, nil
	}
	return m.add(sender, c, false, m.started)
}

func (m *model) flood(sender string, writes, size int) {
	for range writes {
		if _, err := m.send(sender, putOf(sender, size)); err != nil {
			m.t.Fatal(err)
		}
	}
}

// commit ends up to n of the writes in flight, and returns how many it has ended.
func (m *model) commit(n int) int {
	synctest.Wait()
	m.mu.Lock()
	ended := m.turns[:min(n, len(m.turns))]
	m.turns = m.turns[len(ended):]
	m.mu.Unlock()
	for _, t := range ended {
		t.leave(true)
	}
	synctest.Wait()
	return len(ended)
}

func (m *model) wantInFlight(what string, want int) {
	m.t.Helper()
	if synctest.Wait(); len(m.turns) != want {
		m.t.Errorf("%s, %d writes are in flight, want %d", what, len(m.turns), want)
	}
}

// wantOrder compares the keys of the writes that were proposed after the first one.
func (m *model) wantOrder(want string) {
	m.t.Helper()
	synctest.Wait()
	var order string
	for _, c := range m.proposed[1:] {
		order += c.Key
	}
	if order != want {
		m.t.Errorf("the writes were proposed in the order %q, want %q", order, want)
	}
}

func TestFloodShrinksWhileOthersWrite(t *testing.T) {
	for size, want := range map[int]struct{ alone, beside int }{0: {4087, 128}, 1 << 20: {8, 1}} {
		withModel(t, 1<<40, func(m *model) {
			m.pace.idle = time.Millisecond
			m.flood("flood", 2*want.alone, size)
			m.wantInFlight("with one sender", want.alone)
			if w, _ := m.send("other", putOf("k", 0)); w != nil {
				m.t.Error("another sender's write had to wait")
			}
			time.Sleep(companyTime / 2)
			m.commit(want.alone + 1)
			m.wantInFlight("after another sender's write", want.beside)
			time.Sleep(companyTime)
			m.commit(1)
			m.wantInFlight("alone again", want.alone-1)
		})
	}
}

// Between distant nodes, the least share would leave the link idle.
func TestShareFollowsTheLatency(t *testing.T) {
	withModel(t, 1<<40, func(m *model) {
		round := func(latency time.Duration) {
			m.flood("other", 1, 0)
			time.Sleep(latency)
			m.commit(maxWaiting)
		}
		round(40 * time.Millisecond)
		m.flood("other", 1, 0)
		m.flood(service.Publishers, 100_000, 0)
		for range 3 {
			round(60 * time.Millisecond)
		}
		if len(m.turns) < 1000 {
			m.t.Errorf("after three rounds without a backlog in Raft, %d writes are in flight; want 8 times 128", len(m.turns))
		}
		for range 8 {
			round(100 * time.Millisecond)
		}
		m.wantInFlight("after eight rounds with one", 128)
	})
}

func TestSendersTakeTurnsWhenRaftIsFull(t *testing.T) {
	withModel(t, 1<<40, func(m *model) {
		m.flood("huge", 1, maxInFlight)
		m.flood("a", 3, 0)
		m.flood("b", 2, 0)
		m.flood("c", 1, 0)
		m.wantInFlight("with Raft full", 1)
		m.commit(1)
		m.wantOrder("abcaba")
	})
}

// TestNewSenderDoesNotPassWaitingOnes: Raft has room again, but the queue is still proposing the
// first of the writes that waited for it.
func TestNewSenderDoesNotPassWaitingOnes(t *testing.T) {
	withModel(t, 1<<40, func(m *model) {
		m.flood("huge", 1, maxInFlight)
		resume := make(chan struct{})
		if _, err := m.add("a", putOf("a", 0), false, func(pending) { <-resume }); err != nil {
			m.t.Fatal(err)
		}
		m.flood("b", 1, 0)
		m.commit(1)
		m.flood("c", 1, 0)
		close(resume)
		m.wantOrder("abc")
	})
}

func TestClosedQueueRejectsWrites(t *testing.T) {
	withModel(t, 1<<40, func(m *model) {
		m.flood("huge", 1, maxInFlight)
		var waited error
		if _, err := m.add("a", putOf("a", 0), false, func(p pending) { waited = p.err }); err != nil {
			m.t.Fatal(err)
		}
		m.close()
		_, late := m.send("b", putOf("b", 0))
		m.wantOrder("")
		if !errors.Is(waited, errs.ErrNotLeader) || !errors.Is(late, errs.ErrNotLeader) {
			m.t.Errorf("a waiting write got %v, and a later one %v; want ErrNotLeader for both", waited, late)
		}
	})
}

// TestQueueForgetsProposedRequests: a queue that is never empty would otherwise keep every ID.
func TestQueueForgetsProposedRequests(t *testing.T) {
	withModel(t, 1<<40, func(m *model) {
		for _, id := range []string{"in flight", "proposed next", "waiting"} {
			c := putOf(id, maxInFlight)
			c.RequestID = id
			if _, err := m.send("a", c); err != nil {
				m.t.Fatal(err)
			}
		}
		m.commit(1)
		if got := slices.Sorted(maps.Keys(m.requests)); !slices.Equal(got, []string{"waiting"}) {
			m.t.Errorf("the queue holds the request IDs %q, want only that of the waiting write", got)
		}
	})
}

func TestFullLaneRejectsOnlyItsSender(t *testing.T) {
	for name, c := range map[string]struct {
		sender       string
		memory       int64
		size, accept int
	}{
		"requests":  {"flood", 1 << 30, 0, maxRequests},
		"publishes": {service.Publishers, 1 << 30, 0, maxWaiting},
		"memory":    {service.Publishers, 9 << 20, 1_000_000, 8},
		"one write": {"flood", 1, 1000, 1},
	} {
		withModel(t, c.memory, func(m *model) {
			m.flood("huge", 1, maxInFlight)
			m.flood(c.sender, c.accept, c.size)
			if _, err := m.send(c.sender, putOf("k", c.size)); !errors.Is(err, errQueueFull) {
				m.t.Errorf("%s: write %d returned %v, want %v", name, c.accept+1, err, errQueueFull)
			}
			if _, err := m.send("other", putOf("k", 1000)); err != nil && c.accept > 1 {
				m.t.Errorf("%s: another sender's write returned %v", name, err)
			}
			if got := m.publishes(); c.sender != service.Publishers && got != service.NoBacklog {
				m.t.Errorf("%s: publishes returned %v, although none waits", name, got)
			}
		})
	}
}

// The backlog of publishes counts as full from the rejection of a small write until one has left it.
func TestBacklogOfPublishes(t *testing.T) {
	withModel(t, 9<<20, func(m *model) {
		want := func(when string, want service.Backlog) {
			if got := m.publishes(); got != want {
				m.t.Errorf("%s: the backlog is %v, want %v", when, got, want)
			}
		}
		m.flood("huge", 1, maxInFlight)
		m.flood(service.Publishers, 1, 1_000_000)
		want("with one write", service.ShortBacklog)
		m.flood(service.Publishers, 7, 1_000_000)
		want("with all that fit", service.LongBacklog)
		if _, err := m.send(service.Publishers, putOf("k", 1_000_000)); !errors.Is(err, errQueueFull) {
			m.t.Fatalf("another write returned %v, want %v", err, errQueueFull)
		}
		want("after a large write was rejected", service.LongBacklog)
		for err := error(nil); err == nil; {
			_, err = m.send(service.Publishers, putOf("k", 100))
		}
		want("after a small one was", service.FullBacklog)
		m.commit(1)
		want("after one has started", service.LongBacklog)
	})
}

// A rejected publish is lost, so publishes also get the memory of the subscription that they have
// left. Other senders lose nothing by that.
func TestPublishesHaveSpareMemory(t *testing.T) {
	withModel(t, 9<<20, func(m *model) {
		m.spare = 64 << 20
		m.flood("huge", 1, maxInFlight)
		for _, c := range []struct {
			sender string
			fit    int
		}{{"first", 8}, {service.Publishers, 68}} {
			m.flood(c.sender, c.fit, 1_000_000)
			if _, err := m.send(c.sender, putOf("k", 1_000_000)); !errors.Is(err, errQueueFull) {
				m.t.Errorf("write %d of %s returned %v, want %v", c.fit+1, c.sender, err, errQueueFull)
			}
		}
		for m.commit(maxWaiting) > 0 {
		}
		if m.held != 0 {
			m.t.Errorf("the empty queue holds %d bytes", m.held)
		}
	})
}

// A batch takes longer to apply than its bytes suggest, so few of them fill a share.
func TestBatchWeighsItsOperations(t *testing.T) {
	withModel(t, 1<<30, func(m *model) {
		m.flood("other", 1, 0)
		for range 10 {
			if _, err := m.send("flood", fsm.Command{Op: fsm.CommandBatch, Batch: make([]fsm.Command, 128)}); err != nil {
				m.t.Fatal(err)
			}
		}
		if got := len(m.proposed) - 1; got != 3 {
			m.t.Errorf("%d batches are in Raft, want 3", got)
		}
	})
}

// Whatever senders write, withdraw and wait for, every other write is proposed, after the earlier
// ones of its sender and the earlier ones to its keys, and the queue ends up empty.
func TestNoWriteOvertakesOneToItsKey(t *testing.T) {
	values := make([]byte, loneShare)
	for seed := range uint64(100) {
		withModel(t, 1<<40, func(m *model) {
			r := rand.New(rand.NewPCG(seed, 0))
			var senders []string
			waiters, withdrawn := map[int]*waiter{}, 0
			for i := range 200 {
				c := fsm.Command{Op: fsm.CommandBatch, RequestID: fmt.Sprintf("%03d", i)}
				for _, key := range r.Perm(12)[:1+r.IntN(3)] {
					c.Batch = append(c.Batch, fsm.Command{Key: fmt.Sprint(key), Value: values[:r.IntN(len(values))>>r.IntN(8)]})
				}
				if len(c.Batch) == 1 {
					c.Key, c.Value, c.Batch = c.Batch[0].Key, c.Batch[0].Value, nil
				}
				senders = append(senders, fmt.Sprint("sender ", r.IntN(5)))
				waiters[i], _ = m.send(senders[i], c)
				if n := r.IntN(i + 1); waiters[n] != nil && r.IntN(4) == 0 && m.withdraw(waiters[n]) {
					waiters[n], withdrawn = nil, withdrawn+1
				}
				m.commit(r.IntN(4) / 2)
			}
			for m.commit(1) > 0 {
			}
			last := map[string]string{}
			for _, c := range m.proposed {
				var i int
				fmt.Sscanf(c.RequestID, "%d", &i)
				for _, line := range append(slices.Collect(maps.Keys(maps.Collect(keysOf(&c)))), senders[i]) {
					if last[line] >= c.RequestID {
						m.t.Fatalf("seed %d: write %s overtook %s, although both have %q", seed, last[line], c.RequestID, line)
					}
					last[line] = c.RequestID
				}
			}
			if len(m.proposed)+withdrawn != 200 || len(m.lanes) > 0 || m.newest != nil || m.held != 0 || m.inFlight != 0 {
				m.t.Fatalf("seed %d: %d writes were proposed and %d withdrawn, and the queue is %+v; want 200 and nothing left", seed, len(m.proposed), withdrawn, m.queue)
			}
		})
	}
}
