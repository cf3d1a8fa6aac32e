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
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

const (
	stuckPuts  = 1000
	stuckValue = 24 << 10 // length of a value; all together exceed the buffers of the broker and the kernel for a connection

	// stuckRatio is the largest accepted ratio of the times for writes. It is far above the noise
	// of a busy machine, and far below the ratio if a put waited for a watcher.
	stuckRatio = 3
)

// TestStuckWatchers writes to two nodes in turn. One of them has a watcher and a subscriber that never
// read. Its writes take no longer, and its healthy watchers miss nothing.
func TestStuckWatchers(t *testing.T) {
	t.Parallel()
	free, burdened := clustertest.StartReady(t, clustertest.Single(t)), clustertest.StartReady(t, clustertest.Single(t))
	stuckWatcher := clustertest.Watch(t, burdened, ">", fanout.WithBuffer(10))
	natstest.NeverRead(t, burdened.NATSURL())
	healthy := clustertest.Watch(t, burdened, ">", fanout.WithBuffer(stuckPuts))
	published := clustertest.Subscribe(t, clustertest.Connect(t, burdened.NATSURL()), ">")

	ctx := wait.Bounded(t)
	value := make([]byte, stuckValue)
	revisions := make([]uint64, stuckPuts)
	timed := func(n *node.Node, key string) (uint64, time.Duration) {
		begin := time.Now()
		revision, err := n.Put(ctx, key, value)
		if err != nil {
			t.Fatalf("put %s: %v", key, err)
		}
		return revision, time.Since(begin)
	}
	var without, with time.Duration
	for i := range stuckPuts {
		key := fmt.Sprintf("key.%d", i)
		_, took := timed(free, key)
		without += took
		revisions[i], took = timed(burdened, key)
		with += took
	}
	t.Logf("%d puts: %v without stuck watchers, %v with", stuckPuts, without, with)
	if with > stuckRatio*without {
		t.Errorf("%d puts took %v with stuck watchers and %v without", stuckPuts, with, without)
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
	wait.Eventually(t, "the broker cuts the stuck subscriber off", func() bool { return clustertest.Inside(burdened).Broker.Server.NumSlowConsumers() > 0 })
}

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
	c := clustertest.Single(t)
	c.InMemory, c.DataDir = true, ""
	n := clustertest.StartReady(t, c)
	arrived := make(chan time.Time, 1)
	conn := clustertest.Connect(t, n.NATSURL())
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
			clustertest.Put(t, n, "small", "x")
			all = append(all, wait.Within(t, "the healthy subscriber has an event", func() time.Time { return <-arrived }).Sub(begun))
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
	v, err := clustertest.Inside(n).Broker.Server.Varz(nil)
	if err != nil {
		t.Fatal(err)
	}
	if v.StalledClients > 0 {
		t.Errorf("the broker made the publisher wait %d times for a stuck subscriber", v.StalledClients)
	}
}

// besideStuck measures the latency while three subscribers are stuck and still connected.
func besideStuck(t *testing.T, n *node.Node, latency func() []time.Duration) (beside []time.Duration) {
	t.Helper()
	wait.Eventually(t, "those of the last attempt are disconnected", func() bool { return len(waitingFor(t, n)) == 0 })
	large := string(make([]byte, 256<<10))
	wait.Eventually(t, "three subscribers are stuck and connected during the whole measurement", func() bool {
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
		beside = latency()
		return slices.Equal(held, waitingFor(t, n))
	})
	return beside
}

// waitingFor returns the ids of the connections for which many bytes wait.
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

// TestStalledBrokerDelaysNoWrite: while the broker accepts nothing from the publisher, writes and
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
			lifecycle.Pause(ctx, 5*time.Millisecond)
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

// TestSlowClientIsCutOff: a subscriber reads continuously, but less than is published. It receives every
// event until the node closes its connection. nats-server alone would not close it before 128 MiB wait,
// and would delay the publisher from 96 MiB on. No write to the subscriber times out, because
// nats-server writes 1024 buffers at a time, which hold at most 4 MiB of short messages.
func TestSlowClientIsCutOff(t *testing.T) {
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
	k.Slow(0, 0) // what is on the way may arrive fast
	select {
	case <-cut: // all events before the end of the connection have arrived
	case <-time.After(wait.Patience):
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
