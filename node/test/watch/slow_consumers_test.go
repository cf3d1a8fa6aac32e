package watch_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	stuckPuts  = 1000
	stuckValue = 24 << 10 // value size; in total they exceed the server's and the kernel's buffers for a connection
)

// TestStuckWatchers writes to a node with a watcher and a subscriber that never read. A write that waited for the
// watcher would never return. The healthy watchers miss nothing.
func TestStuckWatchers(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	stuckWatcher := clustertest.Watch(t, n, ">", fanout.WithBuffer(10))
	natstest.NeverRead(t, n.NATSURL())
	healthy := clustertest.Watch(t, n, ">", fanout.WithBuffer(stuckPuts))
	published := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">")

	value := string(make([]byte, stuckValue))
	revisions := make([]uint64, stuckPuts)
	for i := range stuckPuts {
		revisions[i] = clustertest.Put(t, n, fmt.Sprintf("key.%d", i), value)
		if i%50 == 0 {
			published.Seen(revisions[i]) // so that it never counts as slow itself
		}
	}

	for i, revision := range revisions {
		if e := clustertest.Next(t, healthy); e.Revision != revision || e.Control() {
			t.Fatalf("event %d of the healthy watcher is %v of revision %d; want revision %d", i, e.Op, e.Revision, revision)
		}
	}
	events := published.Seen(revisions[stuckPuts-1])
	if len(events) != stuckPuts {
		t.Fatalf("the healthy subscriber received %d events; want %d", len(events), stuckPuts)
	}
	for i, e := range events {
		if e.Revision != revisions[i] {
			t.Fatalf("event %d of the healthy subscriber is revision %d; want %d", i, e.Revision, revisions[i])
		}
	}
	published.NoResets()

	// The stuck watchers were really stuck: they are told of a loss, or were disconnected.
	lost := 0
	for i := 0; i < stuckPuts; i++ {
		e := clustertest.Next(t, stuckWatcher)
		if e.Op == fanout.Lagged && e.PrevRevision == revisions[i] {
			from := i
			for i < stuckPuts-1 && revisions[i] < e.Revision {
				i++
			}
			lost += i + 1 - from
		} else if e.Revision != revisions[i] {
			t.Fatalf("event %d of the stuck watcher is %v of revision %d; want revision %d", i, e.Op, e.Revision, revisions[i])
		}
	}
	if lost < stuckPuts/2 {
		t.Errorf("the stuck watcher was told that %d events were lost; want nearly all of %d", lost, stuckPuts)
	}
	wait.Eventually(t, "the broker cuts the stuck subscriber off", func() bool { return clustertest.Inside(n).Broker.Server.NumSlowConsumers() > 0 })
}

const (
	stuckClogs = 3
	// clogged is each stuck subscriber's backlog in bytes. It is below the server's limit, with a margin for
	// differences in kernel buffers.
	clogged = 8 << 20
)

// TestStuckSubscribersDelayNoOther: three subscribers stop reading, each with a backlog of half the limit. A
// healthy subscriber receives every event, and the NATS server never stalls the publisher.
func TestStuckSubscribersDelayNoOther(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	healthy := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), "small")
	besideStuck(t, n, func() {
		for range 20 {
			healthy.Seen(clustertest.Put(t, n, "small", "x"))
		}
	})
	v, err := clustertest.Inside(n).Broker.Server.Varz(nil)
	if err != nil {
		t.Fatal(err)
	}
	if v.StalledClients > 0 {
		t.Errorf("the broker made the publisher wait %d times for a stuck subscriber", v.StalledClients)
	}
}

// besideStuck calls f while three subscribers are stuck and still connected.
func besideStuck(t *testing.T, n *node.Node, f func()) {
	t.Helper()
	large := string(make([]byte, 256<<10))
	wait.Eventually(t, "three subscribers are stuck and connected throughout", func() bool {
		for range stuckClogs {
			natstest.NeverRead(t, n.NATSURL())
		}
		for i := 0; len(waitingFor(t, n)) < stuckClogs; i++ {
			clustertest.Put(t, n, fmt.Sprintf("large.%d", i), large)
			if i > 1000 {
				return false // one was disconnected before the last one was stuck
			}
		}
		held := waitingFor(t, n)
		f()
		return slices.Equal(held, waitingFor(t, n))
	})
}

// waitingFor returns the IDs of the connections with a large backlog.
func waitingFor(t *testing.T, n *node.Node) (stuck []uint64) {
	t.Helper()
	z, err := clustertest.Inside(n).Broker.Server.(*server.Server).Connz(&server.ConnzOptions{Sort: server.ByCid})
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

const stalledPuts = 1000

// TestStalledBrokerDelaysNoWrite: while the NATS server accepts nothing from the publisher, writes and
// in-process watchers continue. Afterwards no event is missing.
func TestStalledBrokerDelaysNoWrite(t *testing.T) {
	n := clustertest.StartReady(t, clustertest.Single(t))
	remote := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), "k")
	clustertest.Put(t, n, "k", "first")
	w := clustertest.Watch(t, n, "k", fanout.WithBuffer(stalledPuts))

	// The publisher's connection is closed repeatedly, so that nothing it sends arrives.
	ctx, cancel := context.WithCancel(context.Background())
	cutting := make(chan struct{})
	go func() {
		defer close(cutting)
		for ctx.Err() == nil {
			clustertest.Inside(n).Broker.Publisher.ForceReconnect()
			timing.Sleep(ctx, 5*time.Millisecond)
		}
	}()
	var last uint64
	for i := range stalledPuts {
		last = clustertest.Put(t, n, "k", fmt.Sprint(i))
		if e := clustertest.Next(t, w); e.Revision != last {
			t.Fatalf("watcher is at %d, want %d", e.Revision, last)
		}
	}
	cancel()
	<-cutting
	seen := make(map[uint64]bool)
	for _, e := range remote.Seen(last) {
		seen[e.Revision] = true
	}
	if len(seen) != stalledPuts+1 {
		t.Errorf("%d different events arrived, want %d", len(seen), stalledPuts+1)
	}
	remote.NoResets()
}

// TestSlowSubscriberIsDisconnected: a subscriber reads continuously, but slower than events are published. It
// receives every event until the node closes its connection. nats-server alone would not close it before its
// backlog reached 128 MiB, and would stall the publisher from 96 MiB. No write to the subscriber times out,
// because nats-server writes 1024 buffers at a time, which hold at most 4 MiB of small messages.
func TestSlowSubscriberIsDisconnected(t *testing.T) {
	t.Parallel()
	const (
		rate  = 2 << 20 // a write takes 2 s; the deadline is 5 s
		size  = 3 << 10 // an event with its headers fits into a buffer of 4 KiB
		batch = 100
		most  = 64 << 20 // in total; too little for nats-server to close the connection
	)
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	k.Slow(0, rate)
	cut := make(chan struct{})
	slow := clustertest.Subscribe(t, clustertest.Connect(t, k.URL(), natsgo.NoReconnect(), natsgo.ClosedHandler(func(*natsgo.Conn) { close(cut) })), "k.>")
	var ops []node.Op
	for i := range batch {
		ops = append(ops, node.OpPut(fmt.Sprintf("k.%d", i), make([]byte, size)))
	}
	published := 0
	for n.Status().Slow == 0 && published*size <= most {
		revision, err := n.Batch(wait.Bounded(t), ops)
		if err != nil {
			t.Fatal(err)
		}
		published += batch
		wait.Eventually(t, "it is published", func() bool { return n.Status().Publish.Confirmed >= revision }) // before the ring overwrites events
	}
	// On a busy machine the node's checks are late.
	wait.Eventually(t, "the node has cut it off", func() bool { return n.Status().Slow > 0 })
	k.Slow(0, 0) // data in flight may arrive quickly
	select {
	case <-cut: // all events before the end of the connection have arrived
	case <-time.After(wait.Timeout):
		t.Fatal("its connection stays open")
	}
	slow.Lock()
	defer slow.Unlock()
	for i, e := range slow.Events {
		if want := fmt.Sprintf("k.%d", i%batch); e.Key != want {
			t.Fatalf("event %d is that of %s; want %s", i, e.Key, want)
		}
	}
	t.Logf("%d of %d events came", len(slow.Events), published)
}
