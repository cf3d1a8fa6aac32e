package keys_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// TestPutGetDelete: a key is created, changed, read and deleted. A watcher receives each change.
func TestPutGetDelete(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := clustertest.StartReady(t, clustertest.Single(t))
	w := clustertest.Watch(t, n, "app.color")
	if _, err := n.Get(ctx, "app.color"); !errors.Is(err, fsm.ErrNotFound) {
		t.Fatalf("get before the first put: %v; want %v", err, fsm.ErrNotFound)
	}

	first := clustertest.Put(t, n, "app.color", "red")
	clustertest.WantValue(t, n, "app.color", "red", first)
	second := clustertest.Put(t, n, "app.color", "blue")
	clustertest.WantValue(t, n, "app.color", "blue", second)
	gone, err := n.Delete(ctx, "app.color")
	if err != nil {
		t.Fatal(err)
	}
	if !(first < second && second < gone) || n.Revision() != gone {
		t.Fatalf("revisions %d, %d, %d, and the node is at %d; want them to increase", first, second, gone, n.Revision())
	}
	if _, err := n.Get(ctx, "app.color"); !errors.Is(err, fsm.ErrNotFound) || !strings.Contains(err.Error(), `"app.color"`) {
		t.Fatalf("get of a deleted key = %v; want %v, mentioning the key", err, fsm.ErrNotFound)
	}
	if _, err := n.Delete(ctx, "app.color"); !errors.Is(err, fsm.ErrNotFound) {
		t.Fatalf("delete of a deleted key: %v; want %v", err, fsm.ErrNotFound)
	}
	again := clustertest.Put(t, n, "app.color", "")
	clustertest.WantValue(t, n, "app.color", "", again)

	for _, want := range []fanout.Event{
		{Op: fanout.Put, Revision: first, Value: []byte("red")},
		{Op: fanout.Put, Revision: second, PrevRevision: first, Value: []byte("blue")},
		{Op: fanout.Delete, Revision: gone, PrevRevision: second},
		{Op: fanout.Put, Revision: again, PrevRevision: gone, Value: []byte{}},
	} {
		e := clustertest.Next(t, w)
		if e.Key != "app.color" || e.Op != want.Op || e.Revision != want.Revision || e.PrevRevision != want.PrevRevision || string(e.Value) != string(want.Value) {
			t.Fatalf("received %+v; want %+v", e, want)
		}
	}
}

func TestIfRevision(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := clustertest.StartReady(t, clustertest.Single(t))
	w := clustertest.Watch(t, n, ">")
	conflict := func(what string, err error, at uint64) {
		t.Helper()
		var c *fsm.ConflictError
		if !errors.Is(err, fsm.ErrConflict) || !errors.As(err, &c) || c.Revision != at {
			t.Fatalf("%s: %v; want a conflict with revision %d", what, err, at)
		}
	}
	_, err := n.Put(ctx, "k", []byte("x"), node.IfRevision(7))
	conflict("put of a key that does not exist, if at 7", err, 0)
	first, err := n.Put(ctx, "k", []byte("x"), node.IfRevision(0))
	if err != nil {
		t.Fatalf("put with IfRevision(0): %v", err)
	}
	_, err = n.Put(ctx, "k", []byte("y"), node.IfRevision(0))
	conflict("put of an existing key if it does not exist", err, first)
	_, err = n.Delete(ctx, "k", node.IfRevision(first-1))
	conflict("delete if at an older revision", err, first)
	second, err := n.Put(ctx, "k", []byte("y"), node.IfRevision(first))
	if err != nil {
		t.Fatalf("put with IfRevision(%d): %v", first, err)
	}
	clustertest.WantValue(t, n, "k", "y", second)
	gone, err := n.Delete(ctx, "k", node.IfRevision(second))
	if err != nil {
		t.Fatalf("delete with IfRevision(%d): %v", second, err)
	}
	for _, want := range []uint64{first, second, gone} {
		if e := clustertest.Next(t, w); e.Revision != want {
			t.Fatalf("received %+v; want revision %d, because a rejected write causes no event", e, want)
		}
	}
}

func TestRejectedWrites(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	config := clustertest.Single(t)
	config.MaxPayload = 64 << 10
	n := clustertest.StartReady(t, config)
	limit := config.MaxPayload - clustertest.ValueHeadroom
	clustertest.Put(t, n, "k", strings.Repeat("x", limit))
	clustertest.Put(t, n, strings.Repeat("k", fanout.MaxKeyBytes), "x")
	before := n.Status()
	for _, c := range []struct {
		name, key string
		value     int
		want      error
	}{
		{"no key", "", 1, fanout.ErrBadKey},
		{"key too long", strings.Repeat("k", fanout.MaxKeyBytes+1), 1, fanout.ErrKeyTooLong},
		{"value too large", "k", limit + 1, fsm.ErrValueTooLarge},
	} {
		if _, err := n.Put(ctx, c.key, make([]byte, c.value)); !errors.Is(err, c.want) {
			t.Errorf("put, %s: %v; want %v", c.name, err, c.want)
		}
		if c.want == fsm.ErrValueTooLarge {
			continue
		}
		if _, err := n.Get(ctx, c.key); !errors.Is(err, c.want) {
			t.Errorf("get, %s: %v; want %v", c.name, err, c.want)
		}
		if _, err := n.Delete(ctx, c.key); !errors.Is(err, c.want) {
			t.Errorf("delete, %s: %v; want %v", c.name, err, c.want)
		}
	}
	if after := n.Status(); after.Revision != before.Revision || after.Keys != before.Keys {
		t.Errorf("rejected writes took the node from revision %d with %d keys to %d with %d", before.Revision, before.Keys, after.Revision, after.Keys)
	}
}

// TestValueLimitIsFixedAtBootstrap: the value size limit is set when the cluster is bootstrapped. A
// restart with another MaxPayload does not change it, and logs how to raise it.
func TestValueLimitIsFixedAtBootstrap(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.MaxPayload = 64 << 10
	var log clustertest.Log
	config.Logger = slog.New(slog.NewTextHandler(&log, nil))
	clustertest.Stop(t, clustertest.StartReady(t, config))
	if lines := log.Lines("value_limit"); len(lines) > 0 {
		t.Errorf("the first start logged %q, want nothing about the limit", lines)
	}
	config.MaxPayload = 1 << 20
	n := clustertest.StartReady(t, config)
	wait.Eventually(t, "the node logs that it keeps the cluster's limit", func() bool { return len(log.Lines("value_limit=61440")) == 1 })
	before := n.Revision()
	if _, err := n.Put(wait.Bounded(t), "k", make([]byte, 64<<10)); !errors.Is(err, fsm.ErrValueTooLarge) {
		t.Fatalf("put over the cluster's limit: %v; want %v", err, fsm.ErrValueTooLarge)
	}
	if n.Revision() != before {
		t.Fatalf("a rejected put advanced the revision from %d to %d", before, n.Revision())
	}
}

// TestLargestValueIsPublished: the largest value fits in a message together with the longest key
// and the headers.
func TestLargestValueIsPublished(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	published := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">")
	key := strings.Repeat("\x00", fanout.MaxKeyBytes) // takes 3 KiB in a subject
	revision := clustertest.Put(t, n, key, strings.Repeat("x", 1<<20-clustertest.ValueHeadroom))
	events := published.Seen(revision)
	if e := events[len(events)-1]; e.Key != key || len(e.Value) != 1<<20-clustertest.ValueHeadroom {
		t.Fatalf("received a value of %d bytes, want the largest allowed", len(e.Value))
	}
	published.NoResets()
}

// TestPutRightAfterStart: reads and writes wait for the leader, so WaitReady is not necessary.
func TestPutRightAfterStart(t *testing.T) {
	t.Parallel()
	n := clustertest.Start(t, clustertest.Single(t))
	revision := clustertest.Put(t, n, "k", "v")
	clustertest.WantValue(t, n, "k", "v", revision)
}

// TestDeadline: if the context of a write ends, its outcome is unknown, or the write was not
// started. Close leaves no goroutine behind.
func TestDeadline(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	cause := errors.New("not interested any more")
	for i := range 50 {
		ctx, cancel := context.WithCancelCause(context.Background())
		go cancel(cause)
		before := n.Revision()
		_, err := n.Put(ctx, fmt.Sprintf("key.%d", i), []byte("x"))
		if err != nil && !errors.Is(err, cause) {
			t.Fatalf("put: %v; want the context's cause", err)
		}
		if now := clustertest.Put(t, n, "other", "x"); err != nil && !errors.Is(err, node.ErrUnknownOutcome) && now != before+1 {
			t.Fatalf("the next revision is %d after %d, so the write took effect; it returned %v, want %v", now, before, err, node.ErrUnknownOutcome)
		}
		if _, err := n.Get(ctx, "k"); err != nil && !errors.Is(err, cause) && !errors.Is(err, fsm.ErrNotFound) {
			t.Fatalf("get: %v; want the context's cause", err)
		}
	}
	clustertest.Stop(t, n) // TestMain checks for leaked goroutines
}

func TestDeadlineWithoutLeader(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.Raft = freeport.Address(t)
	config.Peers = map[string]string{node.DefaultID: config.Raft, "gone-1": freeport.Address(t), "gone-2": freeport.Address(t)}
	n := clustertest.Start(t, config)
	ctx, cancel := context.WithTimeoutCause(context.Background(), consensus.LeaderPoll*3, errors.New("no time"))
	defer cancel()
	if _, err := n.Put(ctx, "k", nil); !errors.Is(err, node.ErrNoLeader) || !strings.Contains(err.Error(), "no time") {
		t.Errorf("put: %v; want %v with the cause", err, node.ErrNoLeader)
	}
	if _, err := n.Get(ctx, "k"); !errors.Is(err, node.ErrNoLeader) {
		t.Errorf("get: %v; want %v", err, node.ErrNoLeader)
	}
	if err := n.WaitReady(ctx); err == nil {
		t.Error("a node without a leader is ready")
	}
}

// TestWriteWithCanceledContext: a write whose context was canceled before the call changes nothing.
func TestWriteWithCanceledContext(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	ctx, cancel := context.WithCancelCause(t.Context())
	gone := errors.New("gone")
	cancel(gone)
	before := n.Revision()
	for range 20 {
		if revision, err := n.Put(ctx, "k", nil); !errors.Is(err, gone) || errors.Is(err, node.ErrUnknownOutcome) {
			t.Errorf("put = %d, %v; want %v and a note that nothing was changed", revision, err, gone)
		}
	}
	if revision := clustertest.Put(t, n, "other", "v"); revision != before+1 {
		t.Errorf("the next revision is %d, want the one after %d", revision, before)
	}
}

// TestCallersOwnTheirBytes: a caller can modify the bytes that it has written or read without
// changing the store.
func TestCallersOwnTheirBytes(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := clustertest.StartReady(t, clustertest.Single(t))
	written := []byte("secret")
	if _, err := n.Put(ctx, "a", written); err != nil {
		t.Fatal(err)
	}
	if _, err := n.Batch(ctx, []node.Op{node.OpPut("b", written), node.OpPut("c", written)}); err != nil {
		t.Fatal(err)
	}
	mask := func(value []byte) {
		for i := range value {
			value[i] = '*'
		}
	}
	mask(written)
	for _, opts := range [][]node.ReadOption{nil, {node.Stale(0)}} {
		for _, pattern := range []string{">", "a"} { // a single key is looked up in another way
			l, err := n.List(ctx, pattern, opts...)
			if err != nil {
				t.Fatal(err)
			}
			for e := range l.Entries() {
				mask(e.Value)
			}
			c, err := n.Since(ctx, pattern, 0, opts...)
			if err != nil {
				t.Fatal(err)
			}
			for k := range c.All() {
				mask(k.Value)
			}
		}
		e, err := n.Get(ctx, "a", opts...)
		if err != nil {
			t.Fatal(err)
		}
		mask(e.Value)
	}
	every, err := n.List(ctx, ">")
	if err != nil {
		t.Fatal(err)
	}
	keys := 0
	for e := range every.Entries() {
		keys++
		if string(e.Value) != "secret" {
			t.Errorf("%s changed to %q when callers modified their slices", e.Key, e.Value)
		}
	}
	if keys != 3 {
		t.Errorf("found %d keys, want 3", keys)
	}
}
