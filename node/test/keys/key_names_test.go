package keys_test

import (
	"fmt"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// trickyKeys are keys with bytes that need escapes, or that a careless encoding could break.
var trickyKeys = []string{
	"a", "a.b.c", "/services/x:1", "Größe", "日本", "a b", "%", "%25", "%zz", "*", ">", "a.*", "a.>", "*.>",
	".", "..", ".a", "a.", "a..b", "\x00", "\r\n", "\t", "\x7f", "\xff\xfe", "\xc3", "a\xffb.c", "$SYS", "_INBOX.x", "kv.put.x", "watch.x",
	"put", "PUB a 0", strings.Repeat("k", fanout.MaxKeyBytes), strings.Repeat("\xff", fanout.MaxKeyBytes), strings.Repeat(".", fanout.MaxKeyBytes),
}

// TestKeys: keys with any bytes work with the Go API and over NATS, for puts, gets, watchers and
// subscribers.
func TestKeys(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	k := keyProbe{n: n, conn: clustertest.Connect(t, n.NATSURL()), all: clustertest.Watch(t, n, ">")}
	sub, err := k.conn.SubscribeSync("watch.>")
	if err != nil {
		t.Fatal(err)
	}
	k.sub = sub
	if err := k.conn.Flush(); err != nil { // the server has processed the subscription
		t.Fatal(err)
	}
	for _, key := range trickyKeys {
		if err := k.check(t, key); err != nil {
			t.Fatalf("key %q: %v", key, err)
		}
	}
	rapid.Check(t, func(r *rapid.T) {
		raw := rapid.SliceOfN(rapid.OneOf(rapid.Byte(), rapid.SampledFrom([]byte(". %*>\xff"))), 1, 40).Draw(r, "key")
		if err := k.check(t, string(raw)); err != nil {
			r.Fatalf("key %q: %v", raw, err)
		}
	})
}

type keyProbe struct {
	n    *node.Node
	conn *natsgo.Conn
	sub  *natsgo.Subscription
	all  *fanout.Watcher
}

func (k keyProbe) check(t *testing.T, key string) error {
	ctx := wait.Bounded(t)
	one, err := k.n.WatchKey(ctx, key)
	if err != nil {
		return err
	}
	defer one.Stop()
	form := fanout.SubjectForm(key)
	received := func(value string, revision uint64) error {
		for name, w := range map[string]*fanout.Watcher{"watcher of all": k.all, "watcher of the key": one} {
			e, err := w.Next(ctx)
			if err != nil || e.Key != key || string(e.Value) != value || e.Revision != revision {
				return fmt.Errorf("%s received %+v, %v", name, e, err)
			}
		}
		m, err := k.sub.NextMsgWithContext(ctx)
		if err != nil {
			return err
		}
		if at, err := clustertest.RevisionOf(m); m.Subject != "watch."+form || string(m.Data) != value || at != revision || err != nil {
			return fmt.Errorf("subscriber received %q on %q at %d", m.Data, m.Subject, at)
		}
		if back, err := fanout.ParseSubjectForm(strings.TrimPrefix(m.Subject, "watch.")); back != key {
			return fmt.Errorf("the subject reads as key %q, %v", back, err)
		}
		return nil
	}

	revision, err := k.n.Put(ctx, key, []byte("by Go"))
	if err != nil {
		return err
	}
	if err := received("by Go", revision); err != nil {
		return err
	}
	reply, err := k.conn.RequestWithContext(ctx, "kv.get."+form, nil)
	if err != nil {
		return err
	}
	if at, err := clustertest.RevisionOf(reply); err != nil || at != revision || string(reply.Data) != "by Go" {
		return fmt.Errorf("get over NATS: %q at %d, %w", reply.Data, at, err)
	}

	if reply, err = k.conn.RequestWithContext(ctx, "kv.put."+form, []byte("by NATS")); err != nil {
		return err
	}
	if revision, err = clustertest.RevisionOf(reply); err != nil {
		return err
	}
	if e, err := k.n.Get(ctx, key); err != nil || string(e.Value) != "by NATS" || e.Revision != revision {
		return fmt.Errorf("in-process get: %+v, %w", e, err)
	}
	return received("by NATS", revision)
}

// TestMalformedSubjects: subjects that are not the escaped form of any key are rejected.
func TestMalformedSubjects(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	conn := clustertest.Connect(t, n.NATSURL())
	before := n.Revision()
	for _, c := range []struct{ subject, code string }{
		{"kv.put", "400"},
		{"kv.get", "400"},
		{"kv.delete", "400"},
		{"kv.put.%zz", "400"},
		{"kv.put.%ff", "400"},   // escapes must be upper case
		{"kv.put.%61", "400"},   // this character must not be escaped
		{"kv.put.a%2Eb", "400"}, // a dot within a key must not be escaped
		{"kv.put." + strings.Repeat("k", fanout.MaxKeyBytes+1), "413"},
		{"kv.get." + strings.Repeat("k", fanout.MaxKeyBytes+1), "413"},
	} {
		reply := clustertest.Request(t, conn, c.subject, []byte("x"))
		if got := reply.Header.Get("Nats-Service-Error-Code"); got != c.code {
			t.Errorf("%s: code %q, %q; want %s", c.subject, got, reply.Header.Get("Nats-Service-Error"), c.code)
		}
	}
	if n.Revision() != before {
		t.Errorf("malformed requests advanced the revision from %d to %d", before, n.Revision())
	}
}
