package keys_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestList: a list holds the keys that match a pattern at one revision, in key order, whatever is
// written concurrently.
func TestList(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := clustertest.StartReady(t, clustertest.Single(t))
	for _, key := range []string{"app.b", "app.a", "app.a.deep", "other"} {
		clustertest.Put(t, n, key, "old")
	}
	l, err := n.List(ctx, "app.>")
	if err != nil {
		t.Fatal(err)
	}
	if l.Revision != n.Revision() {
		t.Errorf("the listing is at revision %d, want %d", l.Revision, n.Revision())
	}
	clustertest.Put(t, n, "app.a", "new")
	clustertest.Put(t, n, "app.aa", "new")
	var got []string
	for e := range l.Entries() {
		got = append(got, e.Key+" "+string(e.Value))
	}
	if want := []string{"app.a old", "app.a.deep old", "app.b old"}; !slices.Equal(got, want) {
		t.Errorf("listed %q, want %q", got, want)
	}
	if _, err := n.List(ctx, "app.>.x"); !errors.Is(err, fanout.ErrBadPattern) {
		t.Errorf("List with a bad pattern = %v, want ErrBadPattern", err)
	}
}

// listed is an entry of a list, in the format of docs/reference/protocol.md.
type listed struct {
	op, time, ttl, key, value string
	revision                  uint64
}

func (l listed) String() string { return fmt.Sprintf("%s %s=%s@%d", l.op, l.key, l.value, l.revision) }

// listing is the complete reply to kv.list or kv.since.
type listing struct {
	revision uint64
	chunks   int
	entries  []listed
}

func (l listing) strings() (all []string) {
	for _, e := range l.entries {
		all = append(all, e.String())
	}
	slices.Sort(all)
	return all
}

// listOver requests a list over NATS, using only what the protocol documents. The error is the
// node's, with the oldest available revision. between is called after each chunk except the last.
func listOver(t *testing.T, conn *natsgo.Conn, subject, pattern string, header natsgo.Header, between ...func()) (l listing, err error) {
	t.Helper()
	inbox := conn.NewInbox()
	sub, err := conn.SubscribeSync(inbox)
	if err != nil {
		t.Fatal(err)
	}
	defer sub.Unsubscribe()
	if err := conn.PublishMsg(&natsgo.Msg{Subject: subject, Reply: inbox, Header: header, Data: []byte(pattern)}); err != nil {
		t.Fatal(err)
	}
	for {
		m, err := sub.NextMsg(wait.Timeout / 3)
		if err != nil {
			return l, fmt.Errorf("chunk %d: %w", l.chunks+1, err)
		}
		revision, err := clustertest.RevisionOf(m)
		if err != nil {
			return l, fmt.Errorf("%w (%s)", err, m.Header.Get(protocol.HeaderOldest))
		}
		l.chunks++
		if m.Header.Get(protocol.HeaderChunk) != strconv.Itoa(l.chunks) || l.revision > 0 && l.revision != revision {
			t.Fatalf("%s: chunk %d at revision %d has the wrong headers %v", subject, l.chunks, l.revision, m.Header)
		}
		l.revision = revision
		for rest := m.Data; len(rest) > 0; {
			line, value, _ := bytes.Cut(rest, []byte("\n"))
			fields := strings.Split(string(line), " ")
			revision, err1 := strconv.ParseUint(fields[1], 10, 64)
			n, err2 := strconv.Atoi(fields[4])
			if err := errors.Join(err1, err2); err != nil || len(fields) != 6 || value[n] != '\n' {
				t.Fatalf("%s: malformed entry header %q, %v", subject, line, err)
			}
			l.entries = append(l.entries, listed{fields[0], fields[2], fields[3], fields[5], string(value[:n]), revision})
			rest = value[n+1:]
		}
		if m.Header.Get(protocol.HeaderLast) == "true" {
			return l, nil
		}
		for _, f := range between {
			f()
		}
		if err := conn.Publish(m.Reply, nil); err != nil {
			t.Fatal(err)
		}
	}
}

func sinceHeader(revision uint64) natsgo.Header {
	return natsgo.Header{protocol.HeaderSince: {fmt.Sprint(revision)}}
}

// TestListOverNATS: any client can list keys, and request the changes since a revision.
func TestListOverNATS(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	clustertest.Tuning(&config).Tick = time.Hour // otherwise the node would write entries because of the key with a TTL
	n := clustertest.StartReady(t, config)
	conn := clustertest.Connect(t, n.NATSURL())
	list := func(subject, pattern string, header natsgo.Header) listing {
		t.Helper()
		l, err := listOver(t, conn, subject, pattern, header)
		if err != nil {
			t.Fatalf("%s %s %v: %v", subject, pattern, header, err)
		}
		if l.revision != n.Revision() {
			t.Errorf("%s %s %v is at revision %d, want %d", subject, pattern, header, l.revision, n.Revision())
		}
		return l
	}
	want := func(l listing, all ...string) {
		t.Helper()
		if !slices.Equal(l.strings(), all) {
			t.Errorf("listed %q, want %q", l.strings(), all)
		}
	}
	want(list("kv.list", "", nil))
	odd := strings.Repeat("\x00 \xff.", 250) // has 1,000 bytes
	one := clustertest.Put(t, n, "app.a", "1")
	two := clustertest.Put(t, n, odd, "any\n\x00bytes")
	three, err := n.Put(wait.Bounded(t), "app.ttl", []byte("x"), node.TTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	before := list("kv.since", "", nil).revision
	oddly := fmt.Sprintf("put %s=any\n\x00bytes@%d", fanout.SubjectForm(odd), two)
	all := []string{fmt.Sprintf("put app.a=1@%d", one), fmt.Sprintf("put app.ttl=x@%d", three)}
	for _, op := range []string{"list", "stale.list"} {
		want(list("kv."+op, "app.*", nil), all...)
		want(list("kv."+op, ">", nil), slices.Sorted(slices.Values(append([]string{oddly}, all...)))...)
	}
	withTTL := list("kv.list", "app.ttl", nil).entries[0]
	at, err := time.Parse(time.RFC3339Nano, withTTL.time)
	ttl, err2 := time.ParseDuration(withTTL.ttl)
	if err != nil || err2 != nil || time.Since(at) > wait.Timeout || ttl > time.Hour || ttl < time.Hour-wait.Timeout {
		t.Errorf("the entry with a TTL = %+v, want a recent time and a TTL of about an hour", withTTL)
	}
	if l := list("kv.list", "app.a", nil).entries[0]; l.ttl != "-" {
		t.Errorf("the entry without a TTL = %+v, want - as its TTL", l)
	}

	want(list("kv.since", "", sinceHeader(before)))
	four := clustertest.Put(t, n, "app.a", "2")
	gone, err := n.Delete(wait.Bounded(t), "app.ttl")
	if err != nil {
		t.Fatal(err)
	}
	for _, op := range []string{"since", "stale.since"} {
		changed := list("kv."+op, ">", sinceHeader(before))
		want(changed, fmt.Sprintf("delete app.ttl=@%d", gone), fmt.Sprintf("put app.a=2@%d", four))
		want(list("kv."+op, "app.ttl", sinceHeader(before)), fmt.Sprintf("delete app.ttl=@%d", gone))
		want(list("kv."+op, ">", sinceHeader(four)), fmt.Sprintf("delete app.ttl=@%d", gone))
		want(list("kv."+op, "other", sinceHeader(before)))
		_, err := listOver(t, conn, "kv."+op, "", sinceHeader(gone+1))
		if err == nil || !strings.HasPrefix(err.Error(), "410: ") || !strings.HasSuffix(err.Error(), "(0)") {
			t.Errorf("since a future revision = %v, want 410", err)
		}
	}
	changes, err := n.Since(wait.Bounded(t), "app.>", before)
	if err != nil || changes.Revision != n.Revision() {
		t.Fatalf("in-process Since: through %d, %v; want the node's revision", changes.Revision, err)
	}
	seen := 0
	for c := range changes.All() {
		seen++
		if c.Revision != four && c.Revision != gone {
			t.Errorf("in-process Since returned the unexpected change %+v", c)
		}
	}
	if seen != 2 {
		t.Errorf("in-process Since: %d changes, want 2", seen)
	}
}

// TestStaleListOnFollower: each node serves stale lists from its own state.
func TestStaleListOnFollower(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3))
	revision := clustertest.Put(t, leader, "k", "v")
	for _, n := range others {
		conn := clustertest.Connect(t, n.NATSURL())
		for range 10 { // any node may reply
			l, err := listOver(t, conn, "kv.stale.list", "k", natsgo.Header{protocol.HeaderMinRev: {fmt.Sprint(revision)}})
			if err != nil || l.revision < revision || len(l.entries) != 1 {
				t.Fatalf("listed %v at revision %d, %v; want one entry, including the last write", l.strings(), l.revision, err)
			}
		}
		wait.Eventually(t, "the current leader replies", func() bool {
			l, err := listOver(t, conn, "kv.list", "", nil)
			return err == nil && len(l.entries) == 1
		})
		if _, err := n.Since(wait.Bounded(t), ">", 0); !errors.Is(err, node.ErrNotLeader) {
			t.Errorf("a linearizable Since on a follower = %v, want ErrNotLeader", err)
		}
		if c, err := n.Since(wait.Bounded(t), ">", 0, node.Stale(revision)); err != nil || c.Revision < revision {
			t.Errorf("a stale Since: through %d, %v; want it to include the last write", c.Revision, err)
		}
	}
}

// TestLongListWhileItChanges: a list of many keys has one revision, even though keys are changed
// and created while it is sent. The changes since that revision bring the list up to date.
func TestLongListWhileItChanges(t *testing.T) {
	t.Parallel()
	keys := longtest.Pick(30_000, 100_000)
	padding := strings.Repeat("x", longtest.Pick(100, 0)) // so that the shorter list has as many chunks
	config := clustertest.Single(t)
	config.InMemory, config.DataDir = true, ""
	n := clustertest.StartReady(t, config)
	written := 0
	write := func(batches int) {
		for range batches {
			var ops []node.Op
			for ; len(ops) < fsm.MaxBatch; written++ {
				key, round := fmt.Sprintf("k.%06d", written*7919%keys), written/keys
				if round > 0 && written%1000 == 999 {
					key = "new." + key
				}
				ops = append(ops, node.OpPut(key, fmt.Append(nil, round, padding)))
			}
			if _, err := n.Batch(context.Background(), ops); err != nil {
				t.Fatal(err)
			}
		}
	}
	write(keys/fsm.MaxBatch + 1)
	conn := clustertest.Connect(t, n.NATSURL())
	first := n.Revision()
	l, err := listOver(t, conn, "kv.list", "", nil, func() { write(2) })
	if err != nil {
		t.Fatal(err)
	}
	if l.revision != first || len(l.entries) != keys || l.chunks < 4*protocol.MaxOpenChunks {
		t.Errorf("the list has %d entries at revision %d, in %d chunks; want all keys at %d, in many chunks", len(l.entries), l.revision, l.chunks, first)
	}
	state := map[string]listed{}
	for _, e := range l.entries {
		if _, twice := state[e.key]; twice || e.revision > l.revision {
			t.Fatalf("%v is a duplicate (%v), or newer than the list's revision %d", e, twice, l.revision)
		}
		state[e.key] = e
	}
	changed, err := listOver(t, conn, "kv.since", "", sinceHeader(l.revision))
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range changed.entries {
		if e.revision <= l.revision || e.revision > changed.revision || e.op != "put" {
			t.Fatalf("got the change %v, want only puts after %d and through %d", e, l.revision, changed.revision)
		}
		state[e.key] = e
	}
	now, err := listOver(t, conn, "kv.list", "", nil)
	if err != nil || now.revision != changed.revision {
		t.Fatalf("the state is at revision %d, but the changes went through %d, %v", now.revision, changed.revision, err)
	}
	if len(now.entries) < keys {
		t.Errorf("listed only %d keys", len(now.entries))
	}
	for _, e := range now.entries {
		if state[e.key] != e {
			t.Fatalf("the state after the changes contains %v, want %v", state[e.key], e)
		}
		delete(state, e.key)
	}
	if len(state) > 0 {
		t.Errorf("the state contains %d keys that are not in the store", len(state))
	}
}

// TestListAfterKey: a listing's After function continues in the same state after any key. Without a
// key it uses the current state. A listing of a single key has no After.
func TestListAfterKey(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	client := clustertest.Connect(t, n.NATSURL())
	value := make([]byte, protocol.ChunkBytes)
	for i := range 2 * protocol.MaxOpenChunks {
		clustertest.Put(t, n, fmt.Sprintf("a.%02d", i), string(value))
	}
	clustertest.Put(t, n, "b", "old")
	rest := func(pattern, after string, at uint64) (listing, error) {
		return listOver(t, client, "kv.list", pattern, natsgo.Header{protocol.HeaderAfter: {after}, protocol.HeaderAt: {fmt.Sprint(at)}})
	}
	began := n.Revision()
	_, err := listOver(t, client, "kv.list", ">", nil, func() {
		if n.Revision() != began {
			return
		}
		clustertest.Put(t, n, "b", "new")
		same, err := rest(">", "a.99", began)
		if want := []string{fmt.Sprintf("put b=old@%d", began)}; err != nil || same.revision != began || !slices.Equal(same.strings(), want) {
			t.Errorf("the rest of the same state: %v at %d, %v; want %v at %d", same.strings(), same.revision, err, want, began)
		}
		now, err := rest("b.>", "a", 1)
		if err != nil || now.revision != n.Revision() || len(now.entries) != 0 {
			t.Errorf("the rest of the current state: %v at %d, %v; want no entries at the node's revision", now.strings(), now.revision, err)
		}
		if _, err := rest("b", "a", began-1); err == nil {
			t.Error("resuming a list of a single key succeeded, want an error")
		}
	})
	if err != nil {
		t.Fatal(err)
	}
}
