package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
)

const (
	timedPuts  = 200
	stuckClogs = 3
	// clogged is how many bytes wait for each stuck subscriber. It is below the limit of the
	// broker, with a margin for differences between the kernel's buffers.
	clogged = 8 << 20
	// noise is how much the latency may differ. It is less than 2 ms for each of the stuck
	// subscribers, which each event would take if the broker waited for them.
	noise = 3 * time.Millisecond
)

// TestStuckSubscribersDelayNoOther: three subscribers do not read, with half as many bytes waiting as
// the limit. A healthy subscriber receives each event as fast as without them.
func TestStuckSubscribersDelayNoOther(t *testing.T) {
	c := single(t)
	c.InMemory, c.DataDir = true, ""
	n := lead(t, c)
	arrived := make(chan time.Time, 1)
	conn := connect(t, n.NATSURL())
	if _, err := conn.Subscribe("watch.small", func(*natsgo.Msg) { arrived <- time.Now() }); err != nil {
		t.Fatal(err)
	}
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	latency := func() []time.Duration {
		all := make([]time.Duration, 0, timedPuts)
		for range timedPuts {
			begun := time.Now()
			put(t, n, "small", "x")
			all = append(all, within(t, "the healthy subscriber has an event", func() time.Time { return <-arrived }).Sub(begun))
		}
		slices.Sort(all)
		return all
	}
	p := func(all []time.Duration, percent int) time.Duration { return all[len(all)*percent/100] }
	for attempt := 1; ; attempt++ { // the machine may be busy during one of the two measurements
		alone := latency()
		beside := besideStuck(t, n, latency)
		t.Logf("alone: p50 %v, p99 %v; beside stuck ones: p50 %v, p99 %v", p(alone, 50), p(alone, 99), p(beside, 50), p(beside, 99))
		if p(beside, 50) <= p(alone, 50)+noise {
			break
		}
		if attempt == 5 {
			t.Errorf("beside %d stuck subscribers half of the events take more than %v, alone %v", stuckClogs, p(beside, 50), p(alone, 50))
			break
		}
	}
	v, err := n.broker.Server.Varz(nil)
	if err != nil {
		t.Fatal(err)
	}
	if v.StalledClients > 0 {
		t.Errorf("the broker made the publisher wait %d times for a stuck subscriber", v.StalledClients)
	}
}

// besideStuck measures the latency while three subscribers are stuck and still connected.
func besideStuck(t *testing.T, n *Node, latency func() []time.Duration) (beside []time.Duration) {
	t.Helper()
	eventually(t, "those of the last attempt are disconnected", func() bool { return len(waitingFor(t, n)) == 0 })
	large := string(make([]byte, 256<<10))
	eventually(t, "three subscribers are stuck and connected during the whole measurement", func() bool {
		for range stuckClogs {
			natstest.NeverRead(t, n.NATSURL())
		}
		for i := 0; len(waitingFor(t, n)) < stuckClogs; i++ {
			put(t, n, fmt.Sprintf("large.%d", i), large)
			if i > 1000 {
				return false // one was disconnected before the last one was stuck
			}
		}
		held := waitingFor(t, n)
		beside = latency()
		return slices.Equal(held, waitingFor(t, n))
	})
	return beside
}

// waitingFor returns the ids of the connections for which many bytes wait.
func waitingFor(t *testing.T, n *Node) (stuck []uint64) {
	t.Helper()
	z, err := n.broker.Server.(*server.Server).Connz(&server.ConnzOptions{Sort: server.ByCid})
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range z.Conns {
		if c.Pending > clogged {
			stuck = append(stuck, c.Cid)
		}
	}
	return stuck
}
