package watch_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	stuckPuts  = 1000
	stuckValue = 24 << 10 // value size; in total they exceed the server's and the kernel's buffers for a connection
)

// TestStuckWatchers writes to a node with a watcher and a subscriber that never read. A write that
// waited for the watcher would never return. The healthy watchers miss nothing.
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

	// The stuck watchers were really stuck: they were notified of a loss, or disconnected.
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
		t.Errorf("the stuck watcher was notified of %d lost events; want nearly all of %d", lost, stuckPuts)
	}
	wait.Eventually(t, "the NATS server disconnects the stuck subscriber", func() bool { return clustertest.Inside(n).Broker.Server().NumSlowConsumers() > 0 })
}

const (
	stuckClogs = 3
	// clogged is each stuck subscriber's backlog in bytes. It is below the server's limit, with a
	// margin for differences in kernel buffers.
	clogged = 8 << 20
)

// startWithoutWriteDeadline starts a node that disconnects clients only for their backlog, however
// slow the host is.
func startWithoutWriteDeadline(t *testing.T) *node.Node {
	t.Helper()
	c := clustertest.SingleInMemory(t)
	clustertest.Tuning(&c).ClientWrite = time.Hour
	return clustertest.StartReady(t, c)
}

// awaitPublished waits until the NATS server has the events up to a revision.
func awaitPublished(t *testing.T, n *node.Node, revision uint64) {
	t.Helper()
	wait.Eventually(t, "the events are published", func() bool { return n.Status().Publish.Confirmed >= revision })
}

// TestStuckSubscribersDelayNoOther: three subscribers stop reading, each with a backlog of half the
// limit. A healthy subscriber receives every event, and the NATS server never stalls the publisher.
func TestStuckSubscribersDelayNoOther(t *testing.T) {
	t.Parallel()
	n := startWithoutWriteDeadline(t)
	healthy := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), "small")
	for range stuckClogs {
		natstest.NeverRead(t, n.NATSURL())
	}
	large := string(make([]byte, 256<<10))
	for sent := 0; len(waitingFor(t, n)) < stuckClogs; sent += len(large) {
		if sent > 4*clogged {
			t.Fatalf("%d subscribers are stuck after %d bytes, want %d", len(waitingFor(t, n)), sent, stuckClogs)
		}
		awaitPublished(t, n, clustertest.Put(t, n, "large", large)) // so that no backlog overshoots the limit
	}
	stuck := waitingFor(t, n)

	for range 20 {
		healthy.Seen(clustertest.Put(t, n, "small", "x"))
	}
	if still := waitingFor(t, n); !slices.Equal(still, stuck) {
		t.Errorf("connections %v are stuck after the healthy subscriber's events, want still %v", still, stuck)
	}
	v, err := clustertest.Inside(n).Broker.Server().Varz(nil)
	if err != nil {
		t.Fatal(err)
	}
	if v.StalledClients > 0 {
		t.Errorf("the NATS server stalled the publisher %d times, want never", v.StalledClients)
	}
}

// waitingFor returns the IDs of the connections with a large backlog.
func waitingFor(t *testing.T, n *node.Node) (stuck []uint64) {
	t.Helper()
	z, err := clustertest.Inside(n).Broker.Server().(*server.Server).Connz(&server.ConnzOptions{Sort: server.ByCid})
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

// TestStalledBrokerDelaysNoWrite: while the NATS server accepts nothing from the publisher, writes
// and in-process watchers continue. Afterwards no event is missing.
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

// TestSlowSubscriberIsDisconnected: a subscriber reads continuously, but slower than events are
// published. It receives every event until the node closes its connection. nats-server alone would
// not close it before its backlog reached 128 MiB, and would stall the publisher from 96 MiB.
func TestSlowSubscriberIsDisconnected(t *testing.T) {
	t.Parallel()
	const (
		size  = 3 << 10
		batch = 100
		most  = 64 << 20 // in total; too little for nats-server to close the connection
	)
	n := startWithoutWriteDeadline(t)
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	cut := make(chan struct{})
	slow := clustertest.Subscribe(t, clustertest.Connect(t, k.URL(), natsgo.NoReconnect(), natsgo.ClosedHandler(func(*natsgo.Conn) { close(cut) })), "k.>")
	var ops []node.Op
	for i := range batch {
		ops = append(ops, node.OpPut(fmt.Sprintf("k.%d", i), make([]byte, size)))
	}
	published := 0
	for n.Status().Slow == 0 && published*size <= most {
		// The subscriber reads an eighth of what is published. At a fixed rate, it would keep up
		// with a busy host.
		k.StallAfter(faultnet.ToClient, int64((published+batch)*size/8))
		revision, err := n.Batch(wait.Bounded(t), ops)
		if err != nil {
			t.Fatal(err)
		}
		published += batch
		awaitPublished(t, n, revision) // before the ring overwrites events
	}
	// On a busy host the node's checks are late.
	wait.Eventually(t, "the node disconnects the subscriber", func() bool { return n.Status().Slow > 0 })
	k.Heal()
	select {
	case <-cut: // all events before the end of the connection have arrived
	case <-time.After(wait.Timeout):
		t.Fatal("the subscriber's connection was not closed")
	}
	events := slow.Collect(batch)
	for i, e := range events {
		if want := fmt.Sprintf("k.%d", i%batch); e.Key != want {
			t.Fatalf("event %d is for %s; want %s", i, e.Key, want)
		}
	}
	t.Logf("%d of %d events arrived", len(events), published)
}

// TestStalledClientIsLogged: nats-server disconnects a subscriber that stops reading before its
// backlog is large enough for the node to do so. The log has the line that the runbook describes.
func TestStalledClientIsLogged(t *testing.T) {
	t.Parallel()
	c, log := clustertest.SingleInMemory(t), new(clustertest.Log)
	c.Logger = slog.New(slog.NewTextHandler(log, nil))
	clustertest.Tuning(&c).ClientWrite = time.Second
	n := clustertest.StartReady(t, c)
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	clustertest.Subscribe(t, clustertest.Connect(t, k.URL(), natsgo.NoReconnect(), natsgo.Name("100% - stuck")), "k")
	k.Stall(faultnet.ToClient)
	for range 60 { // more than the kernel buffers, and less than the node's limit
		awaitPublished(t, n, clustertest.Put(t, n, "k", string(make([]byte, 256<<10))))
	}
	wait.Eventually(t, "the log reports the client", func() bool {
		return slices.ContainsFunc(log.Lines("disconnected a slow client"), func(line string) bool {
			return strings.Contains(line, "100% - stuck") && strings.Contains(line, "address=127.0.0.1:") && strings.Contains(line, "WriteDeadline")
		})
	})
}
