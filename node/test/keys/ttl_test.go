package keys_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// wantExpiry waits for the Expire event of a key that was set at asked with this TTL. It fails the
// test if the event comes early, or if another event comes.
func wantExpiry(t *testing.T, w *fanout.Watcher, key string, asked time.Time, ttl time.Duration) {
	t.Helper()
	e := clustertest.Next(t, w)
	if e.Op != fanout.Expire || e.Key != key {
		t.Fatalf("received %v %s, want the expiry of %s", e.Op, e.Key, key)
	}
	if lived := time.Since(asked); lived < ttl {
		t.Fatalf("%s expired after %v, want %v", key, lived, ttl)
	}
}

// wantExpiryAfter checks that a key has the given TTL left, less the few minutes that a slow test
// may take. Then it skips most of that time, and waits for the leader's own timer to expire the
// key.
func wantExpiryAfter(t *testing.T, leader *node.Node, key string, want time.Duration, watchers ...*fanout.Watcher) {
	t.Helper()
	e, err := leader.Get(wait.Bounded(t), key)
	left, _ := leader.Remaining(e)
	if err != nil || left > want || left < want-5*time.Minute {
		t.Fatalf("%s has %v left, %v; want %v", key, left, err, want)
	}
	const rest = 100 * time.Millisecond
	skipped := time.Now()
	if err := clustertest.Inside(leader).SetTime(e.Expires - rest); err != nil {
		t.Fatal(err)
	}
	for _, w := range watchers {
		wantExpiry(t, w, key, skipped, rest)
	}
}

// TestTTL: a key expires at the end of its TTL, for in-process watchers and over NATS. Until then,
// reads return the remaining TTL.
func TestTTL(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := clustertest.StartReady(t, clustertest.Single(t))
	client := clustertest.Connect(t, n.NATSURL())
	subscribed := clustertest.Subscribe(t, client, ">")
	w := clustertest.Watch(t, n, ">")

	if _, err := n.Put(ctx, "long", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	entry, err := n.Get(ctx, "long")
	if ttl, expires := n.Remaining(entry); err != nil || !expires || ttl > time.Hour || ttl < 59*time.Minute {
		t.Errorf("the remaining TTL is %v, %v, %v; want an hour", ttl, expires, err)
	}
	reply := clustertest.Request(t, client, "kv.get.long", nil)
	if ttl, err := time.ParseDuration(reply.Header.Get(protocol.HeaderTTL)); err != nil || ttl > time.Hour || ttl < 59*time.Minute {
		t.Errorf("over NATS the remaining TTL is %v, %v; want an hour", ttl, err)
	}
	clustertest.Put(t, n, "ever", "")
	if reply := clustertest.Request(t, client, "kv.get.ever", nil); reply.Header.Get(protocol.HeaderTTL) != "" {
		t.Errorf("a key without a TTL has the headers %v, want no Kv-TTL", reply.Header)
	}

	const ttl = 150 * time.Millisecond
	asked := time.Now()
	revision, err := n.Put(ctx, "short", []byte("x"), node.TTL(ttl))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"long", "ever", "short"} {
		if e := clustertest.Next(t, w); e.Key != want {
			t.Fatalf("received %v %s, want %s", e.Op, e.Key, want)
		}
	}
	wantExpiry(t, w, "short", asked, ttl)
	if _, err := n.Get(ctx, "short"); !errors.Is(err, fsm.ErrNotFound) {
		t.Errorf("get of an expired key = %v, want ErrNotFound", err)
	}
	if e := subscribed.Collect(4)[3]; e.Op != fanout.Expire || e.Key != "short" || e.PrevRevision != revision {
		t.Errorf("received %+v over NATS, want the expiry of short", e)
	}
	for what, err := range map[string]error{
		"negative": second(n.Put(ctx, "k", nil, node.TTL(-1))),
		"too long": second(n.Put(ctx, "k", nil, node.TTL(fsm.MaxTTL+1))),
		"a delete": second(n.Delete(ctx, "ever", node.TTL(1))),
	} {
		if !errors.Is(err, fsm.ErrBadTTL) {
			t.Errorf("%s: %v", what, err)
		}
	}
	if reply := clustertest.Request(t, client, "kv.put.k", nil); reply.Header.Get(protocol.HeaderRev) == "" {
		t.Errorf("a put: %v", reply.Header)
	}
}

func second[T any](_ T, err error) error { return err }

// TestManyKeysExpireTogether: more keys expire simultaneously than one command removes.
func TestManyKeysExpireTogether(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	const batches = 5
	w := clustertest.Watch(t, n, "k.>", fanout.WithBuffer(2*batches*fsm.MaxBatch), fanout.WithOps(fanout.Expire))
	for b := range batches {
		ops := make([]node.Op, fsm.MaxBatch)
		for i := range ops {
			ops[i] = node.OpPut(fmt.Sprintf("k.%d.%d", b, i), nil, node.TTL(50*time.Millisecond))
		}
		if _, err := n.Batch(wait.Bounded(t), ops); err != nil {
			t.Fatal(err)
		}
	}
	seen := make(map[string]bool)
	for range batches * fsm.MaxBatch {
		e := clustertest.Next(t, w)
		if e.Op != fanout.Expire || seen[e.Key] {
			t.Fatalf("received %v %s, want one expiry per key", e.Op, e.Key)
		}
		seen[e.Key] = true
	}
}

// TestTTLSurvivesRestart checks that a TTL continues after a restart, with and without a snapshot.
func TestTTLSurvivesRestart(t *testing.T) {
	t.Parallel()
	for name, between := range map[string]func(*testing.T, *node.Node){
		"log":      func(*testing.T, *node.Node) {},
		"snapshot": func(t *testing.T, n *node.Node) { clustertest.KeepNoLog(t, n); clustertest.TakeSnapshot(t, n) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const ttl = time.Hour
			config := clustertest.Single(t)
			n := clustertest.StartReady(t, config)
			for _, key := range []string{"a", "refreshed", "kept"} {
				if _, err := n.Put(wait.Bounded(t), key, nil, node.TTL(ttl)); err != nil {
					t.Fatal(err)
				}
			}
			if _, err := n.Put(wait.Bounded(t), "refreshed", nil, node.TTL(2*ttl)); err != nil {
				t.Fatal(err)
			}
			clustertest.Put(t, n, "kept", "")
			clustertest.Advance(t, n, ttl/2)
			between(t, n)
			clustertest.Stop(t, n)
			n = clustertest.StartReady(t, config)
			w := clustertest.Watch(t, n, ">")
			wantExpiryAfter(t, n, "a", ttl/2, w)
			clustertest.Advance(t, n, ttl/2) // past the first TTL of the other keys
			clustertest.Put(t, n, "last", "")
			if e := clustertest.Next(t, w); e.Key != "last" {
				t.Errorf("received %v %s, want the key last", e.Op, e.Key)
			}
		})
	}
}

// TestTTLSurvivesFailover: the next leader expires the key.
func TestTTLSurvivesFailover(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	leader, others := clustertest.Split(t, nodes)
	const ttl = time.Hour
	if _, err := leader.Put(wait.Bounded(t), "k", nil, node.TTL(ttl)); err != nil {
		t.Fatal(err)
	}
	var watchers []*fanout.Watcher
	for _, n := range others {
		watchers = append(watchers, clustertest.Watch(t, n, ">", fanout.WithOps(fanout.Expire)))
	}
	clustertest.Advance(t, leader, ttl/2)
	clustertest.Stop(t, leader)
	wantExpiryAfter(t, clustertest.AwaitLeader(t, others), "k", ttl/2, watchers...)
}

// TestExpiryDuringRestore: a key expires while a restore blocks writes. It is removed afterwards,
// without a warning about the delay.
func TestExpiryDuringRestore(t *testing.T) {
	t.Parallel()
	var log bytes.Buffer // the handler writes one line at a time
	config := clustertest.SingleInMemory(t)
	config.Logger = slog.New(slog.NewTextHandler(&log, nil))
	n := clustertest.StartReady(t, config)
	w := clustertest.Watch(t, n, ">", fanout.WithOps(fanout.Expire))
	asked := time.Now()
	const ttl = 50 * time.Millisecond
	if _, err := n.Put(wait.Bounded(t), "k", nil, node.TTL(ttl)); err != nil {
		t.Fatal(err)
	}
	if err := clustertest.Inside(n).RestoreGate.Close(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	due := clustertest.Inside(n).Machine.Time() + ttl
	wait.Eventually(t, "the key's TTL elapses", func() bool { return clustertest.Inside(n).Time() > due+50*time.Millisecond })
	clustertest.Inside(n).RestoreGate.Open()
	wantExpiry(t, w, "k", asked, ttl)
	clustertest.Stop(t, n)
	if said := log.String(); strings.Contains(said, "cannot remove expired keys") {
		t.Error(said)
	}
}
