package watch_test

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

const restartKeys = 100

// TestRestart: after a restart a node has its data, and does not publish events again.
func TestRestart(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name    string
		between func(*testing.T, *node.Node)
	}{
		{"log only", func(*testing.T, *node.Node) {}},
		{"snapshot", func(t *testing.T, n *node.Node) { clustertest.TakeSnapshot(t, n) }},
		{"snapshot instead of the log", func(t *testing.T, n *node.Node) {
			clustertest.KeepNoLog(t, n)
			clustertest.TakeSnapshot(t, n)
		}},
		{"snapshot and some log", func(t *testing.T, n *node.Node) {
			clustertest.KeepNoLog(t, n)
			clustertest.TakeSnapshot(t, n)
			clustertest.Put(t, n, "after.snapshot", "x")
		}},
		{"deleted at last", func(t *testing.T, n *node.Node) {
			clustertest.Put(t, n, "gone", "x")
			if _, err := n.Delete(wait.Bounded(t), "gone"); err != nil {
				t.Fatal(err)
			}
		}},
		{"refused at last", func(t *testing.T, n *node.Node) {
			if _, err := n.Delete(wait.Bounded(t), "never.there"); err == nil {
				t.Fatal("deleting a key that never existed succeeded")
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			testRestart(t, c.between)
		})
	}
}

func testRestart(t *testing.T, between func(*testing.T, *node.Node)) {
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	revisions := make([]uint64, restartKeys)
	for i := range revisions {
		revisions[i] = clustertest.Put(t, n, fmt.Sprintf("key.%d", i), fmt.Sprint(i))
	}
	between(t, n)
	last := n.Revision()
	clustertest.Stop(t, n)

	n = clustertest.Start(t, config)
	published := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">")
	w := clustertest.Watch(t, n, ">")
	clustertest.WaitReady(t, n)
	if n.Revision() != last {
		t.Fatalf("revision after the restart = %d, want %d", n.Revision(), last)
	}
	for i, revision := range revisions {
		clustertest.WantValue(t, n, fmt.Sprintf("key.%d", i), fmt.Sprint(i), revision)
	}
	published.SilentUntilBeacon()
	if e, ok := w.TryNext(); ok {
		t.Fatalf("an in-process watcher received %+v again", e)
	}
	clustertest.Stop(t, n)

	// A second restart, because the node has not published anything since the first.
	n = clustertest.Start(t, config)
	published = clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">")
	w = clustertest.Watch(t, n, ">")
	revision := clustertest.Put(t, n, "key.0", "news")
	if e := clustertest.Next(t, w); e.Revision != revision || e.PrevRevision != revisions[0] {
		t.Fatalf("the first event is %+v; want revision %d after %d", e, revision, revisions[0])
	}
	if got := published.Seen(revision); len(got) != 1 {
		t.Fatalf("%d events were published, the first is %+v; want only revision %d", len(got), got[0], revision)
	}
	published.NoResets()
}

// TestRecordOfCleanStop: after a clean stop the record has exactly the last revision.
func TestRecordOfCleanStop(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	var last uint64
	for i := range 500 {
		last = clustertest.Put(t, n, fmt.Sprint(i), "x")
	}
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	want := datadir.Position{Cluster: cluster.ID, Term: n.Status().Term, Revision: last}
	clustertest.Stop(t, n)
	if got := clustertest.ReadRecord(t, config); got != want {
		t.Fatalf("recorded %+v; want %+v", got, want)
	}
}

// TestWithoutRecord: a node without a usable record announces the whole range as lost, once.
func TestWithoutRecord(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		tamper func(*testing.T, node.Config)
	}{
		{"deleted", func(t *testing.T, c node.Config) {
			if err := os.Remove(filepath.Join(c.DataDir, "announced")); err != nil {
				t.Fatal(err)
			}
		}},
		{"empty", func(t *testing.T, c node.Config) { clustertest.SetRecord(t, c, "") }},
		{"garbage", func(t *testing.T, c node.Config) { clustertest.SetRecord(t, c, "\x00\xff{]") }},
		{"cut short", func(t *testing.T, c node.Config) {
			clustertest.SetRecord(t, c, clustertest.AsJSON(t, clustertest.ReadRecord(t, c))[:20])
		}},
		{"nothing in it", func(t *testing.T, c node.Config) { clustertest.SetRecord(t, c, "{}") }},
		{"null", func(t *testing.T, c node.Config) { clustertest.SetRecord(t, c, "null") }},
		{"of another cluster", func(t *testing.T, c node.Config) {
			a := clustertest.ReadRecord(t, c)
			a.Cluster = "another"
			clustertest.SetRecord(t, c, clustertest.AsJSON(t, a))
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			testWithoutRecord(t, c.tamper)
		})
	}
}

func testWithoutRecord(t *testing.T, tamper func(*testing.T, node.Config)) {
	conn := clustertest.ExternalBroker(t)
	config := clustertest.OnBroker(t, conn)
	n := clustertest.StartReady(t, config)
	var last uint64
	for i := range 20 {
		last = clustertest.Put(t, n, fmt.Sprint(i), "x")
	}
	clustertest.Stop(t, n)
	tamper(t, config)

	published := clustertest.Subscribe(t, conn, ">")
	n = clustertest.Start(t, config)
	revision := clustertest.Put(t, n, "news", "x")
	if got := published.Seen(revision); len(got) != 1 {
		t.Fatalf("%d events were published, the first is %+v; want the new one only", len(got), got[0])
	}
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	want := []protocol.Reset{{Cluster: cluster.ID, Term: n.Status().Term, Range: nats.Range{From: 1, To: last}}}
	if got := published.Losses(); !slices.Equal(got, want) {
		t.Fatalf("resets are %+v; want %+v", got, want)
	}
	clustertest.Stop(t, n)

	n = clustertest.Start(t, config)
	revision = clustertest.Put(t, n, "more news", "x")
	if got := published.Seen(revision); len(got) != 2 || len(published.Losses()) != 1 {
		t.Fatalf("after one more restart there are %d events and resets %+v; want one more event", len(got), published.Losses())
	}
}

// TestOlderRecord: after a crash, the record is behind what was published. The node republishes the
// events after the record, once and in order.
func TestOlderRecord(t *testing.T) {
	t.Parallel()
	const recorded, more = 50, 100
	conn := clustertest.ExternalBroker(t)
	config := clustertest.OnBroker(t, conn)
	n := clustertest.StartReady(t, config)
	for i := range recorded {
		clustertest.Put(t, n, fmt.Sprint(i), "recorded")
	}
	clustertest.Stop(t, n)
	older := clustertest.ReadRecord(t, config)
	n = clustertest.StartReady(t, config)
	revisions := make([]uint64, more)
	for i := range revisions {
		revisions[i] = clustertest.Put(t, n, fmt.Sprint(i), "more")
	}
	clustertest.Stop(t, n)
	clustertest.SetRecord(t, config, clustertest.AsJSON(t, older))

	published := clustertest.Subscribe(t, conn, ">")
	n = clustertest.Start(t, config)
	w := clustertest.Watch(t, n, ">", fanout.WithBuffer(2*more))
	if w.Start() < older.Revision {
		t.Fatalf("a watcher starts at %d, although everything up to %d was published", w.Start(), older.Revision)
	}
	revisions = append(revisions, clustertest.Put(t, n, "news", "x"))
	var got []uint64
	for _, e := range published.Seen(revisions[more]) {
		got = append(got, e.Revision)
	}
	if !slices.Equal(got, revisions) {
		t.Fatalf("published revisions %d; want %d", got, revisions)
	}
	published.NoResets()
	for _, revision := range revisions {
		if revision <= w.Start() {
			continue
		}
		if e := clustertest.Next(t, w); e.Revision != revision {
			t.Fatalf("the watcher from %d received %+v; want revision %d", w.Start(), e, revision)
		}
	}
}

// TestRecordOlderThanRing: the ring no longer holds all events after the record. The node announces
// the missing ones as lost.
func TestRecordOlderThanRing(t *testing.T) {
	t.Parallel()
	const slots, more = 16, 100
	conn := clustertest.ExternalBroker(t)
	config := clustertest.OnBroker(t, conn)
	clustertest.Stop(t, clustertest.StartReady(t, config))
	older := clustertest.ReadRecord(t, config)
	n := clustertest.StartReady(t, config)
	revisions := make([]uint64, more)
	for i := range revisions {
		revisions[i] = clustertest.Put(t, n, fmt.Sprint(i), "x")
	}
	clustertest.Stop(t, n)
	clustertest.SetRecord(t, config, clustertest.AsJSON(t, older))

	published := clustertest.Subscribe(t, conn, ">")
	config.Ring.Slots = slots
	n = clustertest.Start(t, config)
	clustertest.WaitReady(t, n)
	var got []uint64
	for _, e := range published.Seen(revisions[more-1]) {
		got = append(got, e.Revision)
	}
	kept := revisions[more-slots:]
	if !slices.Equal(got, kept) {
		t.Fatalf("published revisions %d; want %d", got, kept)
	}
	if lost := published.Losses(); len(lost) != 1 || lost[0].From > revisions[0] || lost[0].To != kept[0]-1 {
		t.Fatalf("resets are %+v; want one of %d..%d", lost, revisions[0], kept[0]-1)
	}
}

// TestRecordStaysCurrent: the record is at most about a second old, so a crash duplicates few
// events. Once there has been a leader, a crash causes no reset.
func TestRecordStaysCurrent(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	first := clustertest.ReadRecord(t, config) // written before the node accepts its first write
	revision := clustertest.Put(t, n, "k", "v")
	if first.Cluster == "" || first.Revision >= revision {
		t.Fatalf("recorded %+v, want a cluster ID and a revision below %d", first, revision)
	}
	wait.Eventually(t, "the revision is recorded", func() bool { return clustertest.ReadRecord(t, config).Revision == revision })
}

// TestRecordBetweenBeacons: the nodes learn between beacons which events have reached all of them.
// If the leader dies, the next one republishes only the most recent events.
func TestRecordBetweenBeacons(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	s := clustertest.Subscribe(t, clustertest.Connect(t, leader.NATSURL()), ">")
	beacons := func() (n int) {
		s.Lock()
		defer s.Unlock()
		return len(s.Beacons)
	}
	wait.Eventually(t, "all nodes learn of a change before the next beacon", func() bool {
		n := beacons()
		last := clustertest.Put(t, leader, "k", "x")
		wait.Eventually(t, "all nodes learn of a change", func() bool {
			return !slices.ContainsFunc(others, func(n *node.Node) bool {
				known, _ := clustertest.Inside(n).Publishing.Record.Get()
				return known.Revision < last
			})
		})
		return beacons() == n
	})
}
