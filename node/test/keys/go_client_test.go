package keys_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestClientBatchOfLargeValues: a batch of binary values is at most a third larger than the values.
// As JSON strings they could be much larger.
func TestClientBatchOfLargeValues(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	c := clustertest.NewClient(t, n.NATSURL())
	for name, piece := range map[string]string{
		"zeros": "\x00", "quotes": `"`, "markup": "<a>", "separators": "\u2028", "no text": "\xff", "Windows lines": "a line\r\n",
	} {
		value := bytes.Repeat([]byte(piece), 700<<10/len(piece))
		if _, err := c.Batch(wait.Bounded(t), []nats.Operation{{Key: "k", Value: value}}); err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		if e, err := n.Get(wait.Bounded(t), "k"); err != nil || !bytes.Equal(e.Value, value) {
			t.Errorf("%s: %d bytes, %v; want %d", name, len(e.Value), err, len(value))
		}
	}
}

// TestClient: the client supports all requests of the service.
func TestClient(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	c := clustertest.NewClient(t, n.NATSURL())
	ctx := wait.Bounded(t)
	first, err := c.Put(ctx, "a b", []byte{0xff, 0})
	if err != nil {
		t.Fatal(err)
	}
	if e, err := c.Get(ctx, "a b"); err != nil || string(e.Value) != "\xff\x00" || e.Revision != first || e.TTL != 0 {
		t.Errorf("get: %+v, %v", e, err)
	}
	_, err = c.CompareAndSet(ctx, "a b", first+1, nil)
	clustertest.WantCode(t, "compare and set at the wrong revision", err, nats.CodeConflict)
	second, err := c.CompareAndSet(ctx, "a b", first, []byte("two"))
	if err != nil || second <= first {
		t.Errorf("compare and set: %d, %v", second, err)
	}
	if _, err := c.Put(ctx, "short", nil, nats.TTL(time.Hour)); err != nil {
		t.Error(err)
	}
	if e, err := c.Get(ctx, "short", nats.StaleRead(second)); err != nil || len(e.Value) != 0 {
		t.Errorf("stale get = %+v, %v; want an empty value", e, err)
	}
	if e, err := c.Get(ctx, "short"); err != nil || e.TTL <= 0 || e.TTL > time.Hour {
		t.Errorf("get of a key with a TTL = %+v, %v; want a TTL of up to an hour", e, err)
	}
	both, err := c.Batch(ctx, []nats.Operation{
		{Key: "x", Value: []byte{0xfe}},
		{Key: "a b", Delete: true, IfRevision: &second},
	})
	if err != nil {
		t.Fatal(err)
	}
	if e, err := c.Get(ctx, "x"); err != nil || string(e.Value) != "\xfe" || e.Revision != both {
		t.Errorf("get: %+v, %v", e, err)
	}
	_, err = c.Get(ctx, "a b")
	clustertest.WantCode(t, "get of a deleted key", err, nats.CodeNotFound)
	_, err = c.Delete(ctx, "a b")
	clustertest.WantCode(t, "delete of a deleted key", err, nats.CodeNotFound)
	_, err = c.Batch(ctx, nil)
	clustertest.WantCode(t, "an empty batch", err, nats.CodeBadRequest)
	_, err = c.Batch(ctx, []nats.Operation{{Key: "y"}}, nats.IfRevision(1))
	clustertest.WantCode(t, "a batch with a condition of its own", err, nats.CodeBadRequest)
	_, err = c.Put(ctx, "", nil)
	clustertest.WantCode(t, "an empty key", err, nats.CodeBadRequest)
	_, err = c.Put(ctx, "long", make([]byte, 2<<20))
	clustertest.WantCode(t, "a value larger than a message", err, nats.CodeTooLarge)
	again, err := c.Put(ctx, "id", nil, nats.RequestID("mine"))
	if repeat, err2 := c.Put(ctx, "id", nil, nats.RequestID("mine")); err != nil || err2 != nil || repeat != again {
		t.Errorf("the same request twice returned revisions %d and %d, %v, %v; want the same revision", again, repeat, err, err2)
	}
	revisions := make(map[uint64]string)
	longest := strings.Repeat("x", fsm.MaxRequestIDBytes)
	for _, id := range []string{"a b", "a b ", " a b", "a\nb", "a\r\nb", " ", longest, longest + " "} {
		revision, err := c.Put(ctx, "id", nil, nats.RequestID(id))
		if other, taken := revisions[revision]; err != nil || taken {
			t.Errorf("request %q got revision %d, the same as request %q, %v", id, revision, other, err)
		}
		revisions[revision] = id
	}
	if at, err := c.Revision(ctx); err != nil || at < again {
		t.Errorf("revision %d, %v; want %d or more", at, err, again)
	}
}

// TestClientLists: lists, and changes since a revision, with more keys than fit in a chunk.
func TestClientLists(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	c := clustertest.NewClient(t, n.NATSURL())
	ctx := wait.Bounded(t)
	const keys = 300
	value := make([]byte, 1000)
	for i := range keys {
		clustertest.Put(t, n, fmt.Sprintf("k.%03d", i), string(value))
	}
	before := n.Revision()
	if _, err := n.Delete(ctx, "k.007"); err != nil {
		t.Fatal(err)
	}
	last := clustertest.Put(t, n, "k.008", "new")
	l, err := c.List(ctx, "k.*")
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for e, err := range l.All() {
		if err != nil {
			t.Fatal(err)
		}
		names = append(names, e.Key)
	}
	if l.Revision() != last || len(names) != keys-1 || names[0] != "k.000" || names[7] != "k.008" || names[keys-2] != fmt.Sprintf("k.%03d", keys-1) {
		t.Errorf("listed %d keys at revision %d: %.100q", len(names), l.Revision(), names)
	}
	changes, err := c.Since(ctx, ">", before, nats.StaleRead(last))
	if err != nil {
		t.Fatal(err)
	}
	got := make(map[string]fanout.Op)
	for e, err := range changes.All() {
		if err != nil {
			t.Fatal(err)
		}
		got[e.Key] = e.Op
	}
	if len(got) != 2 || got["k.007"] != fanout.Delete || got["k.008"] != fanout.Put || changes.Revision() != last {
		t.Errorf("changes since %d, through %d = %v; want the delete of k.007 and the put of k.008", before, changes.Revision(), got)
	}
	_, err = c.Since(ctx, ">", last+1000)
	clustertest.WantCode(t, "since a future revision", err, nats.CodeGone)
	_, err = c.List(ctx, "a..*")
	clustertest.WantCode(t, "a pattern with an empty token", err, nats.CodeBadRequest)
}

// TestClientGivesUp: without a leader, a request fails when its context or timeout expires. The
// error shows whether the outcome is known.
func TestClientGivesUp(t *testing.T) {
	t.Parallel()
	broker := clustertest.StartReady(t, clustertest.Single(t)) // a node with other subject roots, so nobody replies to the client
	c := clustertest.NewClient(t, broker.NATSURL(), func(o *nats.ClientOptions) {
		o.Subjects = nats.Subjects{Watch: "other", KV: "nobody"}
		o.Timeout = 300 * time.Millisecond
	})
	wait.Eventually(t, "a put without a receiver fails with a known outcome", func() bool {
		// The timeout may expire while the last attempt is in flight, which makes the outcome
		// unknown.
		_, err := c.Put(context.Background(), "k", nil)
		return errors.Is(err, &nats.Error{Code: nats.CodeUnavailable})
	})
	wait.Eventually(t, "a get without a receiver fails as unavailable, with the cause of its context", func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), 300*time.Millisecond)
		defer cancel()
		_, err := c.Get(ctx, "k")
		return errors.Is(err, context.DeadlineExceeded) && errors.Is(err, &nats.Error{Code: nats.CodeUnavailable})
	})
	deaf := clustertest.Connect(t, broker.NATSURL())
	if _, err := deaf.Subscribe("nobody.put.k", func(*natsgo.Msg) {}); err != nil {
		t.Fatal(err)
	}
	if err := deaf.Flush(); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "a put that was received fails with an unknown outcome", func() bool {
		_, err := c.Put(context.Background(), "k", nil) // the timeout may end before it is sent
		return errors.Is(err, &nats.Error{Code: nats.CodeUnknown})
	})
	canceled, stop := context.WithCancelCause(context.Background())
	cause := errors.New("enough")
	stop(cause)
	if _, err := c.Put(canceled, "k", nil); !errors.Is(err, cause) {
		t.Errorf("put with a canceled context = %v, want the context's cause", err)
	}
}
