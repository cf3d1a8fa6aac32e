package linear

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
)

const (
	pausedRounds = 4
	pausedReads  = 300
)

// TestPausedLeader pauses a leader until another one has taken over and acknowledged a write. It sends
// many reads of this key to the paused leader, and resumes it. The old leader has to answer the reads
// before it has heard of its successor, and none of its answers may be older than the write. With
// random faults this situation is rare; here it occurs in each round.
func TestPausedLeader(t *testing.T) {
	t.Parallel()
	a := startProcesses(t)
	for round := range pausedRounds {
		ctx, cancel := context.WithTimeout(t.Context(), wait.Patience)
		defer cancel()
		var leader int
		wait.Eventually(t, "there is a leader", func() bool { leader = a.leader(); return leader >= 0 })
		// Without the frequent pings of newNATSClient, this connection outlasts a long pause. Requests have a
		// short limit, because one may be lost with a route.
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
		// Now the broker has the requests, unless the node has found itself isolated and disconnected its clients.
		if err := asker.conn.FlushWithContext(ctx); err != nil && !errors.Is(err, natsgo.ErrConnectionClosed) {
			t.Fatal(err)
		}
		wait.Eventually(t, "reads at the broker of the paused node reach the new leader", func() bool {
			out, ok := asker.do(ctx, input{operation: get, key: "k"})
			return ok && out.revision >= revision
		})
		for len(answers) > 0 {
			m := <-answers
			// The revision may be higher, because an earlier attempt of the write may have
			// taken effect.
			if at, err := strconv.ParseUint(m.Header.Get(protocol.HeaderRev), 10, 64); err == nil && at < revision {
				t.Fatalf("round %d: a leader that had been paused answered %q at %d, after %d had been acknowledged by another", round, m.Data, at, revision)
			}
		}
	}
}

func (a *apart) url(i int) string { return "nats://" + a.configs[i].NATS }

// startProcesses returns a cluster whose brokers are connected.
func startProcesses(t *testing.T) *apart {
	t.Helper()
	var a *apart
	wait.Eventually(t, "the cluster starts", func() bool {
		a = startApart(t)
		return a != nil
	})
	urls := make([]string, size)
	for i := range urls {
		urls[i] = a.url(i)
	}
	a.asks = newNATSClient(t, wait.Patience, urls...).conn
	for i := range size {
		conn := newNATSClient(t, time.Second, a.url(i)).conn
		wait.Eventually(t, "the broker of "+id(i)+" reaches the leader", func() bool {
			_, err := conn.Request("kv.get.none", nil, time.Second)
			return err == nil
		})
	}
	return a
}
