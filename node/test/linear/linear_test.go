//go:build unix

package linear

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// TestLinearizable runs clients of the Go API and the NATS API, while nodes in this process are
// disconnected and restarted.
func TestLinearizable(t *testing.T) {
	t.Parallel()
	h := mustStartInProcess(t)
	client := func(i int) *goClient {
		return &goClient{t: t, nodes: h.running, rng: rand.New(rand.NewPCG(uint64(i), 1)), limit: time.Duration(1+i) * electionTimeout / 2}
	}
	var clients []api
	for i := range 4 {
		clients = append(clients, client(i))
	}
	for i, n := range h.running() {
		clients = append(clients, newNATSClient(t, time.Duration(1+i)*electionTimeout, n.NATSURL(), h.running()[(i+1)%size].NATSURL()))
	}
	torture(t, h, h.net, clients, nil, client(size))
}

// TestLinearizableProcesses runs clients at each NATS server, while nodes in their own processes
// are killed, disconnected, and paused for longer than an election takes. Some readers wait until a
// paused node can respond.
func TestLinearizableProcesses(t *testing.T) {
	t.Parallel()
	a := startProcesses(t)
	var clients, readers []api
	for i := range size {
		clients = append(clients, newNATSClient(t, electionTimeout, a.url(i), a.url((i+1)%size)))
		readers = append(readers, newNATSClient(t, 5*electionTimeout, a.url(i)))
	}
	torture(t, a, a.net, clients, readers, newNATSClient(t, electionTimeout, a.url(0), a.url(1), a.url(2)))
}

// longRun is the duration from which a test continues until it has injected every kind of fault.
const longRun = 8 * time.Second

var (
	duration = flag.Duration("linear.time", longtest.Pick(2*time.Second, longRun), "the minimum time for which each linearizability test injects faults")
	chosen   = flag.Uint64("linear.seed", 0, "what to make the faults and requests from; 0 for a new one")
)

func chooseSeed(t *testing.T) uint64 {
	t.Helper()
	seed := cmp.Or(*chosen, rand.Uint64())
	t.Logf("-linear.seed=%d", seed)
	return seed
}

// torture runs clients while faults come and go, then reads all keys, and checks the history.
func torture(t *testing.T, c cluster, net network, clients, readers []api, last api) {
	t.Helper()
	seed := chooseSeed(t)
	l := &load{t: t, history: newHistory()}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for i, a := range clients {
		wg.Go(func() { l.client(ctx, i, seed, a) })
	}
	for i, a := range readers {
		wg.Go(func() { l.reader(ctx, len(clients)+i, seed, a) })
	}
	wait.Eventually(t, "the clients make progress", func() bool { return l.done.Load() > 100 })

	extra := len(clients) + len(readers) // the first unused client ID
	f := &faults{t: t, cluster: c, net: net, rng: rand.New(rand.NewPCG(seed, 0))}
	f.burst = func() (stop func()) { return l.burst(ctx, extra+1, last) }
	t.Logf("faults: %v", f.run(*duration, *duration >= longRun))

	mended := l.done.Load()
	wait.Eventually(t, "the clients make progress again", func() bool { return l.done.Load() > mended+100 })
	cancel()
	wg.Wait()
	l.readAll(extra, last)
	l.history.mustHold(t)
}

const (
	pausedRounds = 4
	pausedReads  = 300
)

// TestPausedLeader pauses the leader until another node has taken over and acknowledged a write. It
// then queues many reads of that key for the paused leader and resumes it. The old leader handles
// the reads before it hears of its successor, and must not return anything older than the write.
// Random faults rarely produce this situation; here every round does.
func TestPausedLeader(t *testing.T) {
	t.Parallel()
	a := startProcesses(t)
	for round := range pausedRounds {
		ctx, cancel := context.WithTimeout(t.Context(), wait.Timeout)
		defer cancel()
		var leader int
		wait.Eventually(t, "a leader is elected", func() bool { leader = a.leader(); return leader >= 0 })
		// Without the frequent pings of newNATSClient, this connection outlasts a long pause.
		// Requests have a short limit, because one may be lost with a route.
		asker := &natsClient{t, natstest.Connect(t, a.url(leader)), electionTimeout}
		write := func(c *natsClient, value string) (revision uint64) {
			t.Helper()
			wait.Eventually(t, value+" is written", func() bool {
				out, ok := c.do(ctx, input{operation: put, key: "k", value: value})
				revision = out.revision
				return ok && out.result == done
			})
			return revision
		}
		write(newNATSClient(t, electionTimeout, a.url(leader)), fmt.Sprint("old ", round))

		a.pause(leader)
		other := newNATSClient(t, electionTimeout, a.url((leader+1)%size))
		revision := write(other, fmt.Sprint("new ", round))
		inbox := asker.conn.NewInbox()
		answers := make(chan *natsgo.Msg, 4*pausedReads)
		if _, err := asker.conn.ChanSubscribe(inbox, answers); err != nil {
			t.Fatal(err)
		}
		for range pausedReads {
			if err := asker.conn.PublishRequest("kv.get.k", inbox, nil); err != nil {
				t.Fatal(err)
			}
		}
		a.resume(leader)
		// Now the NATS server has the requests, unless the node has found itself isolated and
		// disconnected its clients.
		if err := asker.conn.FlushWithContext(ctx); err != nil && !errors.Is(err, natsgo.ErrConnectionClosed) {
			t.Fatal(err)
		}
		wait.Eventually(t, "reads through the paused node's NATS server reach the new leader", func() bool {
			out, ok := asker.do(ctx, input{operation: get, key: "k"})
			return ok && out.revision >= revision
		})
		for len(answers) > 0 {
			m := <-answers
			// The revision may be higher, because an earlier attempt of the write may have
			// taken effect.
			if at, err := strconv.ParseUint(m.Header.Get(protocol.HeaderRev), 10, 64); err == nil && at < revision {
				t.Fatalf("round %d: the resumed leader returned %q at revision %d, after its successor had acknowledged %d", round, m.Data, at, revision)
			}
		}
	}
}
