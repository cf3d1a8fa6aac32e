package watch_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func startFrom(t *testing.T, c *nats.Client, pattern string, position any, o nats.WatchOptions) *nats.Watch {
	t.Helper()
	w, err := c.WatchFrom(t.Context(), pattern, fmt.Sprint(position), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(w.Stop)
	return w
}

// wantNext checks the next updates, apart from Stale and Fresh. Each is key=value, "synced" or
// "gone".
func wantNext(t *testing.T, w *nats.Watch, want ...string) {
	t.Helper()
	for ctx, got := wait.Bounded(t), []string{}; len(got) < len(want); {
		switch u, err := w.Next(ctx); {
		case errors.Is(err, nats.ErrGone):
			got = append(got, "gone")
		case err != nil:
			got = append(got, err.Error())
		case u.Kind == nats.Changed:
			got = append(got, u.Event.Key+"="+string(u.Event.Value))
		case u.Kind == nats.Synced:
			got = append(got, "synced")
		}
		if !slices.Equal(got, want[:len(got)]) {
			t.Fatalf("the watch returned %.100q, want %.100q", got, want)
		}
	}
}

// TestWatchFromSkipsNothing: overwritten values arrive in order, whether they precede the watch,
// are lost silently, or follow its saved position.
func TestWatchFromSkipsNothing(t *testing.T) {
	t.Parallel()
	const key = "a.b.c.d.e.f"
	for _, external := range []bool{false, true} {
		config := clustertest.SingleInMemory(t)
		if external {
			config = clustertest.OnBroker(t, clustertest.ExternalBroker(t))
		}
		n := clustertest.StartReady(t, config)
		for _, pattern := range []string{key, ">", "a.>", "a.*.c.>", "a.b.c.d.e.>"} {
			var losing atomic.Bool
			var lost atomic.Int64
			link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
				return losing.Load() && hasEvents(subject) && lost.Add(1) > 0
			})
			c := clustertest.NewClient(t, link.URL(), noVerify)
			put := func(values ...string) (changes []string) {
				for _, value := range values {
					clustertest.Put(t, n, key, value)
					changes = append(changes, key+"="+value)
				}
				return changes
			}
			from := n.Revision()
			want := put("1", "2")
			w := startFrom(t, c, pattern, from, nats.WatchOptions{})
			wantNext(t, w, append(want, "synced")...)
			losing.Store(true)
			want = put("3", "4")
			wait.Eventually(t, "an event is dropped", func() bool { return lost.Load() > 0 })
			losing.Store(false)
			wantNext(t, w, append(want, put("5")...)...)
			want = put("6", "7")
			w.Stop()
			if keys := w.Stats().Keys; keys != 0 {
				t.Errorf("the watch of %s remembers %d keys, want none", pattern, keys)
			}
			wantNext(t, startFrom(t, c, pattern, w.Position(), nats.WatchOptions{}), append(want, "synced")...)
		}
	}
}

// TestWatchFromQueuesWholeBatches: each batch spans several chunks, and exceeds the backlog.
func TestWatchFromQueuesWholeBatches(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	value, revisions := strings.Repeat("x", 2000), []uint64{n.Revision()}
	var ops []node.Op
	var want []string
	for i := range 100 {
		ops, want = append(ops, node.OpPut(fmt.Sprint("a.", i), []byte(value))), append(want, fmt.Sprint("a.", i, "=", value))
	}
	for range 11 { // Synced is queued behind the last one
		revision, err := n.Batch(wait.Bounded(t), ops)
		if err != nil {
			t.Fatal(err)
		}
		revisions = append(revisions, revision)
	}
	w := startFrom(t, clustertest.NewClient(t, n.NATSURL()), "a.>", revisions[0], nats.WatchOptions{MaxPending: 1})
	for _, before := range revisions[:10] {
		wantNext(t, w, want[0])
		if pending := w.Stats().Pending; pending != 99 {
			t.Fatalf("%d changes are queued after the first of a batch, want the other 99", pending)
		}
		wantNext(t, w, want[1:99]...)
		if got, want := w.Position(), fmt.Sprint(before, "-", n.ClusterID()[:8]); got != want {
			t.Fatalf("the position inside a batch is %s, want %s", got, want)
		}
		wantNext(t, w, want[99])
	}
}

func TestWatchFromEndsInsteadOfSkipping(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.Ring.Slots = 16
	n := clustertest.StartReady(t, config)
	c := clustertest.NewClient(t, n.NATSURL())
	watch := func(pattern string, position any) *nats.Watch {
		return startFrom(t, c, pattern, position, nats.WatchOptions{})
	}
	secret := clustertest.Put(t, n, "a.secret", "x")
	purged, err := c.Delete(wait.Bounded(t), "a.secret", nats.Purge())
	if err != nil {
		t.Fatal(err)
	}
	wantNext(t, watch("a.>", secret-1), "gone")
	wantNext(t, watch("a.>", secret), "a.secret=", "synced")
	wantNext(t, watch("a.>", secret+1000), "gone")
	wantNext(t, watch("a.>", fmt.Sprint(secret, "-another")), "gone")

	for range 20 {
		clustertest.Put(t, n, "busy", "x")
	}
	clustertest.Put(t, n, "a.quiet", "1")
	wantNext(t, watch("busy", purged), "gone")
	w := watch("a.>", purged)
	wantNext(t, w, "a.quiet=1", "synced")

	backup, _ := clustertest.BackupOf(t, n)
	clustertest.RestoreInto(t, n, backup)
	clustertest.Put(t, n, "a.quiet", "2")
	wantNext(t, w, "gone")
	wantNext(t, watch("a.>", w.Position()), "gone")
}

func TestWatchFromRejectsBadInput(t *testing.T) {
	t.Parallel()
	c := clustertest.NewClient(t, clustertest.ExternalBroker(t).ConnectedUrl())
	for position, o := range map[string]nats.WatchOptions{"": {}, "now": {}, "-1": {}, "1": {Raw: true}, "2": {MaxKeys: 1}, "3": {KeepKeys: true}, "4": {MaxPending: -1}} {
		if _, err := c.WatchFrom(t.Context(), ">", position, o); !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("WatchFrom(%q, %+v) = %v, want ErrBadOption", position, o, err)
		}
	}
}

func TestReplayForPlainClients(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	conn, since, yes := clustertest.Connect(t, n.NATSURL()), []string{fmt.Sprint(n.Revision())}, []string{"true"}
	for i, key := range []string{"a.y", "b", "a.x", "a.y"} {
		clustertest.Put(t, n, key, fmt.Sprint(i))
	}
	request := func(header natsgo.Header) *natsgo.Msg {
		header[protocol.HeaderReplay] = yes
		m, err := conn.RequestMsgWithContext(wait.Bounded(t), &natsgo.Msg{Subject: "kv.since.a", Header: header})
		if err != nil {
			t.Fatal(err)
		}
		return m
	}
	for _, encoding := range []string{"", "binary"} {
		m, got := request(natsgo.Header{protocol.HeaderSince: since, protocol.HeaderEncoding: {encoding}}), ""
		for c, err := range (protocol.Chunk{Encoding: protocol.Encoding(m.Header.Get(protocol.HeaderEncoding))}).Decode(m.Data) {
			if err != nil {
				t.Fatal(err)
			}
			got += fmt.Sprintf("%s=%s ", c.Key, c.Value)
		}
		if want := "a.y=0 a.x=2 a.y=3 "; got != want {
			t.Errorf("the replay with encoding %q is %q, want %q", encoding, got, want)
		}
	}
	for _, header := range []natsgo.Header{{}, {protocol.HeaderSince: since, protocol.HeaderHistory: yes}, {protocol.HeaderSince: since, protocol.HeaderTimeline: {"limit=1"}}} {
		clustertest.WantCode(t, fmt.Sprint(header), protocol.AnswerError(request(header)), nats.CodeBadRequest)
	}
}

// TestWatchFromWithPreviousValues: the watch asks a node for a value that it has not delivered lately,
// and for a delete, which may be a purge.
func TestWatchFromWithPreviousValues(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	c := clustertest.NewClient(t, n.NATSURL(), noVerify)
	w := startFrom(t, c, "a.>", clustertest.Put(t, n, "a.old", "0"), nats.WatchOptions{Prev: true})
	wantNext(t, w, "synced")
	large := strings.Repeat("x", 600_000)
	for i, step := range []struct {
		key, value, previous string
		asks                 bool
	}{
		{"a.old", "1", `"0"`, true},
		{"a.old", "", `"1"`, false},
		{"a.old", "2", `""`, false},
		{"a.new", "1", "none", false},
		{"a.new", "purge", "purged", true},
		{"a.new", "2", "none", false},
		{"a.large", large, "none", false},
		{"a.larger", large, "none", false},
		{"a.old", "3", `"2"`, true},
	} {
		if step.value != "purge" {
			clustertest.Put(t, n, step.key, step.value)
		} else if _, err := c.Delete(wait.Bounded(t), step.key, nats.Purge()); err != nil {
			t.Fatal(err)
		}
		u, err := w.Next(wait.Bounded(t))
		for err == nil && u.Kind != nats.Changed {
			u, err = w.Next(wait.Bounded(t))
		}
		if err != nil {
			t.Fatal(err)
		}
		got := fmt.Sprintf("%q", u.Event.PrevValue)
		if u.Event.PrevValue == nil {
			got = map[bool]string{false: "none", true: "purged"}[u.Event.PrevPurged]
		}
		// A verification or the previous reply can overtake an event, so this cannot rule out a request.
		if got != step.previous || step.asks && !u.Asked {
			t.Fatalf("step %d: the previous value of %s is %.20s, asked: %t; want %s, asked: %t", i, u.Event.Key, got, u.Asked, step.previous, step.asks)
		}
	}
}

// TestPartitionedNodeReplaysNoPurgedValue: it has the value, but has missed the purge.
func TestPartitionedNodeReplaysNoPurgedValue(t *testing.T) {
	t.Parallel()
	network := clustertest.StartTransparentNetwork(t, 3)
	leader, others := clustertest.Split(t, network.Nodes)
	apart, since := others[0], fmt.Sprint(leader.Revision())
	clustertest.PutAtLeader(t, network.Nodes, "a.password", "secret")
	rotated := clustertest.PutAtLeader(t, network.Nodes, "a.password", "rotated")
	wait.Eventually(t, "the node has both values", func() bool { return apart.Revision() >= rotated })
	network.Apart(apart).Hold(true, true)
	wait.Release(t, network.Apart(apart).Heal)
	if _, err := clustertest.NewClient(t, leader.NATSURL()).Delete(wait.Bounded(t), "a.password", nats.Purge()); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, others[1])
	clustertest.Stop(t, leader)

	conn := clustertest.Connect(t, apart.NATSURL())
	header := natsgo.Header{protocol.HeaderSince: {since}, protocol.HeaderReplay: {"true"}, protocol.HeaderMinRev: {fmt.Sprint(rotated)}}
	wait.Eventually(t, "the node rejects the replay", func() bool {
		m, err := conn.RequestMsg(&natsgo.Msg{Subject: "kv.stale.since.a", Header: header}, 10*time.Second)
		if err == nil && strings.Contains(string(m.Data), "secret") {
			t.Fatalf("the replay is %q", m.Data)
		}
		return err == nil && strings.Contains(fmt.Sprint(protocol.AnswerError(m)), "missed a purge")
	})
}
