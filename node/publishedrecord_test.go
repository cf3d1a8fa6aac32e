package node

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node/internal/datadir"
)

// externalBroker starts a broker that outlives the nodes of a test, so a subscriber at it receives
// everything that they publish.
func externalBroker(t *testing.T) *natsgo.Conn {
	t.Helper()
	s, _ := natstest.Serve(t, &server.Options{})
	return connect(t, s.ClientURL())
}

// onBroker returns the configuration of a single node that uses an external broker.
func onBroker(t *testing.T, conn *natsgo.Conn) Config {
	c := single(t)
	c.NATS, c.NATSURL = "", conn.ConnectedUrl()
	return c
}

func record(t *testing.T, c Config) datadir.Position {
	t.Helper()
	data, err := os.ReadFile(filepath.Join(c.DataDir, "announced"))
	if err != nil {
		t.Fatal(err)
	}
	var a datadir.Position
	if err := json.Unmarshal(data, &a); err != nil {
		t.Fatal(err)
	}
	return a
}

func setRecord(t *testing.T, c Config, content string) {
	t.Helper()
	if err := os.WriteFile(filepath.Join(c.DataDir, "announced"), []byte(content), 0o640); err != nil {
		t.Fatal(err)
	}
}

func asJSON(t *testing.T, v any) string {
	t.Helper()
	data, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(data)
}

// TestRecordOfCleanStop: after a clean stop the record has exactly the last revision.
func TestRecordOfCleanStop(t *testing.T) {
	t.Parallel()
	config := single(t)
	n := lead(t, config)
	var last uint64
	for i := range 500 {
		last = put(t, n, fmt.Sprint(i), "x")
	}
	cluster, _ := n.machine.Cluster()
	want := datadir.Position{Cluster: cluster.ID, Term: n.Status().Term, Revision: last}
	stop(t, n)
	if got := record(t, config); got != want {
		t.Fatalf("recorded %+v; want %+v", got, want)
	}
}

// TestWithoutRecord: a node without a usable record announces the whole range as lost, once.
func TestWithoutRecord(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		tamper func(*testing.T, Config)
	}{
		{"deleted", func(t *testing.T, c Config) {
			if err := os.Remove(filepath.Join(c.DataDir, "announced")); err != nil {
				t.Fatal(err)
			}
		}},
		{"empty", func(t *testing.T, c Config) { setRecord(t, c, "") }},
		{"garbage", func(t *testing.T, c Config) { setRecord(t, c, "\x00\xff{]") }},
		{"cut short", func(t *testing.T, c Config) { setRecord(t, c, asJSON(t, record(t, c))[:20]) }},
		{"nothing in it", func(t *testing.T, c Config) { setRecord(t, c, "{}") }},
		{"null", func(t *testing.T, c Config) { setRecord(t, c, "null") }},
		{"of another cluster", func(t *testing.T, c Config) {
			a := record(t, c)
			a.Cluster = "another"
			setRecord(t, c, asJSON(t, a))
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			testWithoutRecord(t, c.tamper)
		})
	}
}

func testWithoutRecord(t *testing.T, tamper func(*testing.T, Config)) {
	conn := externalBroker(t)
	config := onBroker(t, conn)
	n := lead(t, config)
	var last uint64
	for i := range 20 {
		last = put(t, n, fmt.Sprint(i), "x")
	}
	stop(t, n)
	tamper(t, config)

	published := subscribe(t, conn, ">")
	n = start(t, config)
	revision := put(t, n, "news", "x")
	if got := published.seen(revision); len(got) != 1 {
		t.Fatalf("%d events were published, the first is %+v; want the new one only", len(got), got[0])
	}
	cluster, _ := n.machine.Cluster()
	want := []protocol.Reset{{Cluster: cluster.ID, Term: n.Status().Term, Range: nats.Range{From: 1, To: last}}}
	if got := published.losses(); !slices.Equal(got, want) {
		t.Fatalf("resets are %+v; want %+v", got, want)
	}
	stop(t, n)

	n = start(t, config)
	revision = put(t, n, "more news", "x")
	if got := published.seen(revision); len(got) != 2 || len(published.losses()) != 1 {
		t.Fatalf("after one more restart there are %d events and resets %+v; want one more event", len(got), published.losses())
	}
}

// TestOlderRecord: after a crash the record is older than what was published. The node publishes the
// events after the record again, once and in order.
func TestOlderRecord(t *testing.T) {
	t.Parallel()
	const recorded, more = 50, 100
	conn := externalBroker(t)
	config := onBroker(t, conn)
	n := lead(t, config)
	for i := range recorded {
		put(t, n, fmt.Sprint(i), "recorded")
	}
	stop(t, n)
	older := record(t, config)
	n = lead(t, config)
	revisions := make([]uint64, more)
	for i := range revisions {
		revisions[i] = put(t, n, fmt.Sprint(i), "more")
	}
	stop(t, n)
	setRecord(t, config, asJSON(t, older))

	published := subscribe(t, conn, ">")
	n = start(t, config)
	w := watch(t, n, ">", fanout.WithBuffer(2*more))
	if w.Start() < older.Revision {
		t.Fatalf("a watcher starts at %d; everything up to %d was announced", w.Start(), older.Revision)
	}
	revisions = append(revisions, put(t, n, "news", "x"))
	var got []uint64
	for _, e := range published.seen(revisions[more]) {
		got = append(got, e.Revision)
	}
	if !slices.Equal(got, revisions) {
		t.Fatalf("published were revisions %d; want %d", got, revisions)
	}
	published.noResets()
	for _, revision := range revisions {
		if revision <= w.Start() {
			continue
		}
		if e := next(t, w); e.Revision != revision {
			t.Fatalf("the watcher from %d received %+v; want revision %d", w.Start(), e, revision)
		}
	}
}

// TestOlderRecordThanTheRing: the ring does not have all events after the record. The node announces
// the missing ones as lost.
func TestOlderRecordThanTheRing(t *testing.T) {
	t.Parallel()
	const slots, more = 16, 100
	conn := externalBroker(t)
	config := onBroker(t, conn)
	stop(t, lead(t, config))
	older := record(t, config)
	n := lead(t, config)
	revisions := make([]uint64, more)
	for i := range revisions {
		revisions[i] = put(t, n, fmt.Sprint(i), "x")
	}
	stop(t, n)
	setRecord(t, config, asJSON(t, older))

	published := subscribe(t, conn, ">")
	config.Ring.Slots = slots
	n = start(t, config)
	waitReady(t, n)
	var got []uint64
	for _, e := range published.seen(revisions[more-1]) {
		got = append(got, e.Revision)
	}
	kept := revisions[more-slots:]
	if !slices.Equal(got, kept) {
		t.Fatalf("published were revisions %d; want %d", got, kept)
	}
	if lost := published.losses(); len(lost) != 1 || lost[0].From > revisions[0] || lost[0].To != kept[0]-1 {
		t.Fatalf("resets are %+v; want one of %d..%d", lost, revisions[0], kept[0]-1)
	}
}

// TestRecordIsKeptUp: the record is at most about a second old, so a crash repeats few events. Once
// there was a leader, a crash leads to no reset.
func TestRecordIsKeptUp(t *testing.T) {
	t.Parallel()
	config := single(t)
	n := lead(t, config)
	first := record(t, config) // written before the node accepts its first write
	revision := put(t, n, "k", "v")
	if first.Cluster == "" || first.Revision >= revision {
		t.Fatalf("recorded %+v before revision %d", first, revision)
	}
	eventually(t, "the revision is recorded", func() bool { return record(t, config).Revision == revision })
}

// TestRecordBetweenBeacons: the nodes learn between two beacons which events have reached all of them. If the
// leader dies, the next one publishes only those of the last moment again.
func TestRecordBetweenBeacons(t *testing.T) {
	t.Parallel()
	nodes := clusterOf(t, 3)
	leader, others := split(t, nodes)
	s := subscribe(t, connect(t, leader.NATSURL()), ">")
	beacons := func() (n int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.beacons)
	}
	eventually(t, "all nodes learn of a change before the next beacon", func() bool {
		n := beacons()
		last := put(t, leader, "k", "x")
		eventually(t, "all nodes learn of a change", func() bool {
			return !slices.ContainsFunc(others, func(n *Node) bool {
				known, _ := n.publishing.Record.Get()
				return known.Revision < last
			})
		})
		return beacons() == n
	})
}

// TestRecordBeforeSnapshot: before a snapshot is complete, the record of published events is on the disk. The regular
// writes of the record are not synced, so the file may be gone after a power failure.
func TestRecordBeforeSnapshot(t *testing.T) {
	t.Parallel()
	n := lead(t, single(t))
	revision := put(t, n, "k", "v")
	eventually(t, "it is published, and the record written", func() bool {
		var written datadir.Published
		known, _ := n.publishing.Record.Get()
		err := written.Load(n.dir.Published())
		now, _ := written.Get()
		return err == nil && known.Revision >= revision && now == known
	})
	if err := os.Remove(n.dir.Published()); err != nil {
		t.Fatal(err)
	}
	if err := (consensusNode{n}).Recorded(revision, nil); err != nil {
		t.Fatal(err)
	}
	if _, err := os.Stat(n.dir.Published()); err != nil {
		t.Errorf("the snapshot may be completed without the record: %v", err)
	}
}
