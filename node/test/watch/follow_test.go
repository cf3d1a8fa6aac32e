package watch_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const largestValue = 1<<20 - 4096

func mustWrite(t *testing.T) func(uint64, error) uint64 {
	return func(revision uint64, err error) uint64 {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return revision
	}
}

// sendFollow sends the next request of f without waiting for its reply.
func sendFollow(t *testing.T, f *natstest.Follower) (reply func() *natsgo.Msg) {
	t.Helper()
	m, replies := f.Request(), make(chan *natsgo.Msg, 1)
	m.Reply = natsgo.NewInbox()
	_, err := f.Conn.ChanSubscribe(m.Reply, replies)
	if err := errors.Join(err, f.Conn.PublishMsg(m)); err != nil {
		t.Fatal(err)
	}
	return func() *natsgo.Msg { return wait.Receive(t, "the reply to a follow request", replies) }
}

// sendIdle is like sendFollow, and returns once n has found nothing to send.
func sendIdle(t *testing.T, n *node.Node, f *natstest.Follower) (reply func() *natsgo.Msg) {
	t.Helper()
	wait.Eventually(t, "no request waits", func() bool { return n.Status().Events.Watchers == 0 })
	f.Header.Set("Kv-Follow", "1m")
	reply = sendFollow(t, f)
	wait.Eventually(t, "the request waits", func() bool { return n.Status().Events.Watchers > 0 })
	return reply
}

// TestFollowIsExact: whichever node replies, and wherever a listing or a batch is cut, the client gets
// each change once, with its previous value, and every marked state is one that the store has had.
func TestFollowIsExact(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.InMemory)
	leader, _ := clustertest.Split(t, nodes)
	client, random := clustertest.NewClient(t, leader.NATSURL()), rand.New(rand.NewPCG(7, 8))
	store, states, puts := map[string]string{}, map[string]bool{}, map[string]int{}
	fingerprint := func(keys map[string]string) (text string) {
		for _, key := range slices.Sorted(maps.Keys(keys)) {
			text += key + "=" + strings.TrimSpace(keys[key]) + " "
		}
		return text
	}
	serial := 0
	write := func(keys int) {
		operations := []nats.Operation{{Key: "other"}}
		for _, i := range random.Perm(40)[:keys] {
			key := fmt.Sprint("app.", i)
			if _, exists := store[key]; exists && random.IntN(5) == 0 {
				operations = append(operations, nats.Operation{Key: key, Delete: true})
				delete(store, key)
				continue
			}
			serial++
			store[key] = fmt.Sprint(serial, strings.Repeat(" ", 70_000))
			operations, puts[fmt.Sprint(serial)] = append(operations, nats.Operation{Key: key, Value: []byte(store[key])}), 0
		}
		mustWrite(t)(client.Batch(wait.Bounded(t), operations))
		states[fingerprint(store)] = true
	}
	for range 6 {
		write(12)
	}
	f := natstest.Follow(t, clustertest.Connect(t, leader.NATSURL()), "kv.since", "app.>", "Kv-Prev", "true", "Watch-Max-Bytes", "500000")
	has, was, listed, split := map[string]string{}, "", false, 0
	for step := 0; step < 60 || !listed || !maps.Equal(f.Keys, store); step++ {
		if step > 0 && step < 60 && (step%4 == 0 || maps.Equal(f.Keys, store)) {
			write(1 + random.IntN(8))
		}
		entries, whole := f.Step()
		f.Subject = "kv.stale.since.app"
		for _, entry := range entries {
			op, rest, _ := strings.Cut(strings.TrimSpace(entry), " ")
			key, value, _ := strings.Cut(rest, "=")
			if op == "was" {
				was = value
				continue
			}
			if was != has[key] {
				t.Fatalf("%s %s follows the previous value %q, but the client has %q", op, key, was, has[key])
			}
			has[key], was = value, ""
			if puts[value]++; op == "put" && puts[value] > 1 {
				t.Fatalf("the put of %s=%s arrived twice", key, value)
			}
		}
		if whole && !states[fingerprint(f.Keys)] {
			t.Fatalf("the store has never had the state %s", fingerprint(f.Keys))
		}
		if listed && !whole {
			split++
		}
		if whole && !listed { // from here on, no put may be skipped
			listed = true
			maps.DeleteFunc(puts, func(_ string, arrivals int) bool { return arrivals == 0 })
		}
	}
	for value, arrivals := range puts {
		if arrivals == 0 {
			t.Errorf("the put of %s never arrived", value)
		}
	}
	if f.Resets != 1 || split == 0 {
		t.Errorf("there were %d resets and %d split revisions, want 1 and some", f.Resets, split)
	}
}

// TestFollowFitsTheLargestEntries: a reply has no room for such a key in its position.
func TestFollowFitsTheLargestEntries(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	conn, value := clustertest.Connect(t, n.NATSURL()), strings.Repeat("v", largestValue)
	var keys, want []string
	for _, last := range "abc" {
		keys = append(keys, strings.Repeat("\xff", fanout.MaxKeyBytes-1)+string(last))
		clustertest.Put(t, n, keys[len(keys)-1], value)
		want = append(want, "put "+fanout.SubjectForm(keys[len(keys)-1])+"="+value)
	}
	f := natstest.Follow(t, conn, "kv.since", ">", "Kv-Prev", "true")
	f.Want("reset", want[0], want[1], want[2])
	clustertest.Put(t, n, keys[0], value)
	f.Want("was"+want[0][len("put"):], want[0])

	f = natstest.Follow(t, conn, "kv.since", ">")
	f.Step()
	mustWrite(t)(n.Delete(wait.Bounded(t), keys[0])) // the position no longer shows where the listing is
	f.Want("reset", want[1], want[2])
}

func TestFollowSurvivesAFailoverAndARestore(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	clustertest.Put(t, leader, "app.a", "1")
	backup, _ := clustertest.BackupOf(t, leader)
	f := natstest.Follow(t, clustertest.Connect(t, others[0].NATSURL()), "kv.since", "app.>")
	f.Want("reset", "put app.a=1")

	reply := sendIdle(t, leader, f)
	clustertest.Shutdown(t, leader)
	if code := reply().Header.Get(micro.ErrorCodeHeader); code != "503" {
		t.Errorf("a leader that stops replied with %q, want 503", code)
	}
	f.Header.Set("Kv-Follow", "2s")
	clustertest.PutAtLeader(t, others, "app.b", "2")
	clustertest.PutAtLeader(t, others, "app.b", "3")
	f.Want("put app.b=2", "put app.b=3")

	clustertest.RestoreInto(t, clustertest.AwaitLeader(t, others), backup)
	f.Want("reset", "put app.a=1")
}

// TestFollowWakesUp: a waiting request gets the next change, also through external NATS and with more
// patterns than one watcher accepts.
func TestFollowWakesUp(t *testing.T) {
	t.Parallel()
	conn := clustertest.ExternalBroker(t)
	n := clustertest.StartReady(t, clustertest.OnBroker(t, conn))
	for i, patterns := range []string{"app.a", "app.*", "app.>\napp.a", "app.a\nb.>\nb.c"} {
		f := natstest.Follow(t, conn, "kv.since", patterns)
		f.Next()
		reply := sendIdle(t, n, f)
		clustertest.Put(t, n, "other", "")
		clustertest.Put(t, n, "app.a", fmt.Sprint(i))
		got, _ := f.Apply(reply())
		if len(got) == 0 { // the host was so slow that the rights have to be checked again
			got = f.Next()
		}
		if want := fmt.Sprint("put app.a=", i); !slices.Equal(got, []string{want}) {
			t.Errorf("%q: got %q, want %s", patterns, got, want)
		}
	}
}

// TestFollowRechecksRights: NATS checks rights only when a request is sent, so one that has waited
// for over a second gets no entries.
func TestFollowRechecksRights(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	conn := clustertest.Connect(t, n.NATSURL())
	f, quiet := natstest.Follow(t, conn, "kv.since", "app.>"), natstest.Follow(t, conn, "kv.since", "quiet")
	f.Want("reset")
	quiet.Want("reset")
	position, reply := f.Header.Get("Kv-Position"), sendIdle(t, n, f)

	revision := clustertest.Put(t, n, "other", "")
	entries, whole := quiet.Step() // this takes its 2 s
	if at := quiet.Header.Get("Kv-Position"); len(entries) > 0 || !whole || !strings.HasPrefix(at, fmt.Sprint(revision, "-")) {
		t.Errorf("a quiet request got %q at %s, whole: %v; want nothing, and the whole state at %d", entries, at, whole, revision)
	}

	clustertest.Put(t, n, "app.a", "1")
	if entries, whole := f.Apply(reply()); len(entries) > 0 || whole || f.Header.Get("Kv-Position") != position {
		t.Errorf("an old request got %q at %s, whole: %v; want only its own position", entries, f.Header.Get("Kv-Position"), whole)
	}
	f.Want("put app.a=1")
}

// TestFollowIsNotCurrentWithoutAQuorum: an empty reply says that nothing is missing.
func TestFollowIsNotCurrentWithoutAQuorum(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.InMemory, clustertest.QuickClose))
	f := natstest.Follow(t, clustertest.Connect(t, leader.NATSURL()), "kv.since", "app.>")
	f.Want("reset")
	for _, n := range others {
		clustertest.Stop(t, n)
	}
	f.Subject = "kv.stale.since"
	f.Header.Set("Kv-Follow", "1ms")
	var m *natsgo.Msg
	wait.Eventually(t, "a request reaches the node", func() bool { // such a node disconnects its clients once
		m, _ = f.Conn.RequestMsg(f.Request(), 2*service.AwaitTime)
		return m != nil
	})
	if m.Header.Get(micro.ErrorCodeHeader) != "503" {
		t.Errorf("a node without a quorum replied with %v, want 503", m.Header)
	}
}

func TestFollowChecksItsRequest(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	conn, cluster := clustertest.Connect(t, n.NATSURL()), n.ClusterID()[:8]
	revision := clustertest.Put(t, n, "app.a", "1")
	for _, subject := range []string{"kv.since.app", "kv.stale.since.app"} {
		for _, bad := range [][]string{
			{"app.>", "Kv-Follow", "soon"}, {"app.>", "Kv-Follow", "0s"}, {"app.>", "Kv-Follow", "61s"},
			{"app.>", "Kv-Position", "x"}, {"app.>", "Kv-Position", "-1"}, {"app.>", "Kv-Position", "part.1.0.!.5-" + cluster},
			{"app.>", "Kv-Position", "part.1.1..0"}, {"app.>", "Watch-Max-Bytes", "0"}, {"app.>", "Watch-Max-Bytes", "1MB"},
			{"app.>", "Kv-Prev", "yes"}, {"app.>", "Kv-Since", "1"}, {"app..a"}, {"outside.>"},
		} {
			if m := sendFollow(t, natstest.Follow(t, conn, subject, bad[0], bad[1:]...))(); m.Header.Get(micro.ErrorCodeHeader) != "400" {
				t.Errorf("%s %q: got %v, want 400", subject, bad, m.Header)
			}
		}
		for _, foreign := range []string{fmt.Sprint(revision, "-0ther"), fmt.Sprint(revision+1000, "-", cluster)} {
			natstest.Follow(t, conn, subject, "app.>", "Kv-Position", foreign).Want("reset", "put app.a=1")
		}
	}
}

// TestPreviousValues: an index can tell a new key from an empty and from a purged value.
func TestPreviousValues(t *testing.T) {
	t.Parallel()
	ctx, n := wait.Bounded(t), clustertest.StartReady(t, clustertest.SingleInMemory(t))
	client, large := clustertest.NewClient(t, n.NATSURL()), strings.Repeat("v", largestValue)
	clustertest.Put(t, n, "k.secret", "password")
	f := natstest.Follow(t, clustertest.Connect(t, n.NATSURL()), "kv.since", "k.>", "Kv-Prev", "true")
	f.Want("reset", "put k.secret=password")
	w := startFrom(t, client, "k.>", f.Header.Get("Kv-Position"), nats.WatchOptions{Prev: true})
	wantNext(t, w, "synced")

	for _, value := range []string{"", large, large} {
		clustertest.Put(t, n, "k.a", value)
	}
	mustWrite(t)(n.Delete(ctx, "k.a"))
	mustWrite(t)(client.Delete(ctx, "k.secret", nats.Purge()))
	want := []string{
		"put k.a=", "was k.a=", "put k.a=" + large, "was k.a=" + large, "put k.a=" + large, "was k.a=" + large, "delete k.a=",
		"purged k.secret=", "delete k.secret=",
	}
	f.Want(want...)

	var got []string
	for len(got) < len(want) {
		u, err := w.Next(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if u.Kind != nats.Changed {
			continue
		}
		if e := u.Event; e.PrevPurged {
			got = append(got, fmt.Sprintf("purged %s=%s", e.Key, e.PrevValue))
		} else if e.PrevValue != nil {
			got = append(got, fmt.Sprintf("was %s=%s", e.Key, e.PrevValue))
		}
		got = append(got, fmt.Sprintf("%s %s=%s", u.Event.Op, u.Event.Key, u.Event.Value))
	}
	if !slices.Equal(got, want) {
		t.Errorf("WatchFrom returned %.30q, want %.30q", got, want)
	}
	if _, err := client.Watch(ctx, "k.>", nats.WatchOptions{Prev: true}); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("a watch that may skip changes accepts Prev: %v", err)
	}
}

// TestPurgedHistoryEndsNoWatchOfTheCurrentValue: sealing a password and purging its history is a
// change like any other to a consumer that had the old one.
func TestPurgedHistoryEndsNoWatchOfTheCurrentValue(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	client, conn := clustertest.NewClient(t, n.NATSURL()), clustertest.Connect(t, n.NATSURL())
	behind, f := natstest.Follow(t, conn, "kv.since", "k"), natstest.Follow(t, conn, "kv.since", "k", "Kv-Prev", "true")
	behind.Want("reset")
	clustertest.Put(t, n, "k", "clear")
	f.Want("reset", "put k=clear")
	sealed := clustertest.Put(t, n, "k", "sealed")
	if err := client.PurgeHistory(wait.Bounded(t), "k"); err != nil {
		t.Fatal(err)
	}
	f.Want("purged k=", "put k=sealed")
	behind.Want("reset", "put k=sealed")
	if e := clustertest.Next(t, clustertest.Watch(t, n, "k", fanout.FromRevision(sealed))); string(e.Value) != "sealed" || e.PrevValue != nil || !e.PrevPurged {
		t.Errorf("an in-process watcher got %v after %q, purged: %v", e, e.PrevValue, e.PrevPurged)
	}

	mustWrite(t)(client.Delete(wait.Bounded(t), "k", nats.Purge()))
	if e := clustertest.Next(t, clustertest.Watch(t, n, "k", fanout.FromRevision(sealed))); e.Op != fanout.Reset {
		t.Errorf("after a full purge, an in-process watcher got %v, want a reset", e)
	}
}
