package keys_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestUpdateKeepsARenewal: another client renews the key between Update's read and its write.
func TestUpdateKeepsARenewal(t *testing.T) {
	t.Parallel()
	n, ctx := clustertest.StartReady(t, clustertest.SingleInMemory(t)), wait.Bounded(t)
	c := clustertest.NewClient(t, n.NATSURL())
	for key, ttl := range map[string]time.Duration{"expiring": time.Hour, "permanent": 0} {
		if _, err := c.Put(ctx, key, []byte("a"), nats.TTL(ttl)); err != nil {
			t.Fatal(err)
		}
		_, err := c.Update(ctx, key, func(old []byte) ([]byte, error) { return append(old, 'b'), n.Renew(ctx, key, 3*time.Hour) })
		if err != nil {
			t.Fatal(err)
		}
		if e, err := c.Get(ctx, key); err != nil || string(e.Value) != "ab" || e.TTL < 2*time.Hour {
			t.Errorf("%s is %q with a TTL of %v, %v; want ab with about 3h", key, e.Value, e.TTL, err)
		}
	}
}

func TestGoClientKeepsTTL(t *testing.T) {
	t.Parallel()
	n, ctx := clustertest.StartReady(t, clustertest.SingleInMemory(t)), wait.Bounded(t)
	c := clustertest.NewClient(t, n.NATSURL())
	keep := nats.Operation{Key: "k", KeepTTL: true}
	for name, put := range map[string]func() (any, error){
		"Put":   func() (any, error) { return c.Put(ctx, "k", nil, nats.KeepTTL()) },
		"Batch": func() (any, error) { return c.Batch(ctx, []nats.Operation{keep}) },
		"Import": func() (any, error) {
			return c.Import(ctx, func(yield func(nats.Operation, error) bool) { yield(keep, nil) }, nil)
		},
	} {
		if _, err := put(); !errors.Is(err, nats.ErrNotFound) || !strings.Contains(err.Error(), "to create the key") {
			t.Errorf("%s of a missing key returned %v, want ErrNotFound with advice", name, err)
		}
		for _, ttl := range []time.Duration{time.Hour, 0} {
			_, err := c.Put(ctx, "k", []byte("old"), nats.TTL(ttl))
			if _, kept := put(); err != nil || kept != nil {
				t.Fatal(name, err, kept)
			}
			if e, err := c.Get(ctx, "k"); err != nil || len(e.Value) > 0 || e.TTL > ttl || e.TTL < ttl/2 {
				t.Errorf("after %s, the key is %+v, %v; want it empty, with a TTL of about %v", name, e, err, ttl)
			}
		}
		if _, err := c.Delete(ctx, "k"); err != nil {
			t.Fatal(err)
		}
	}
	_, err := c.Put(ctx, "k", nil, nats.KeepTTL(), nats.TTL(time.Hour))
	clustertest.WantCode(t, "a put with both options", err, nats.CodeBadRequest)
	_, err = c.Delete(ctx, "k", nats.KeepTTL())
	clustertest.WantCode(t, "a delete", err, nats.CodeBadRequest)
	_, err = c.Batch(ctx, []nats.Operation{{Key: "k"}}, nats.KeepTTL())
	clustertest.WantCode(t, "a whole batch", err, nats.CodeBadRequest)
}

func TestGoClientRequiresAnUnchangedPrefix(t *testing.T) {
	t.Parallel()
	n, ctx := clustertest.StartReady(t, clustertest.SingleInMemory(t)), wait.Bounded(t)
	c := clustertest.NewClient(t, n.NATSURL())
	batch := func(prefix string, since uint64) error {
		_, err := c.Batch(ctx, []nats.Operation{{Kind: nats.OpUnchanged, Key: prefix, IfRevision: &since}, {Key: "result"}})
		return err
	}
	revision := clustertest.Put(t, n, "my app.a", "")
	clustertest.Put(t, n, "my apple", "")
	if err := batch("my app.", revision); err != nil {
		t.Errorf("after a change outside the prefix: %v", err)
	}
	clustertest.WantCode(t, "all keys", batch("", revision), nats.CodeConflict)
	clustertest.Put(t, n, "my app.b", "")
	clustertest.WantCode(t, "after a new key", batch("my app.", revision), nats.CodeConflict)
	for _, bad := range []string{"my app", "my app.>", "."} {
		clustertest.WantCode(t, "the prefix "+bad, batch(bad, revision), nats.CodeBadRequest)
	}
}
