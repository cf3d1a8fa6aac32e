package watch_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// expire puts a key, and waits until it has expired.
func expire(t *testing.T, n *node.Node, key, value string) {
	t.Helper()
	ctx := wait.Bounded(t)
	if _, err := n.Put(ctx, key, []byte(value), node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	clustertest.Advance(t, n, 2*time.Hour)
	wait.Eventually(t, key+" has expired", func() bool { _, err := n.Get(ctx, key); return errors.Is(err, fsm.ErrNotFound) })
}

// putAndDelete leaves the values of keys only in the ring, if history is off.
func putAndDelete(t *testing.T, n *node.Node, keys ...string) {
	t.Helper()
	for _, key := range keys {
		clustertest.Put(t, n, key, "secret")
		if _, err := n.Delete(wait.Bounded(t), key); err != nil {
			t.Fatal(err)
		}
	}
}

// clientWithHook returns a client whose link calls due before it passes on a message, and do the
// first time that returns true.
func clientWithHook(t *testing.T, n *node.Node, due func() bool, do func()) *nats.Client {
	t.Helper()
	once := sync.OnceFunc(do)
	link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(string) bool {
		if due() {
			once()
		}
		return false
	})
	return clustertest.NewClient(t, link.URL())
}

// TestPurgeAllEndsReplaysOfExpiredValues: keys with a TTL have no history, and no key has while
// history is off.
func TestPurgeAllEndsReplaysOfExpiredValues(t *testing.T) {
	t.Parallel()
	for _, history := range []bool{true, false} {
		n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
		ctx, c, from := wait.Bounded(t), clustertest.NewClient(t, n.NATSURL()), n.Revision()
		want := 2
		if !history {
			if err := n.DisableHistory(ctx); err != nil {
				t.Fatal(err)
			}
			want = 1
		}
		expire(t, n, "token.expired", "secret")
		expire(t, n, "other", "kept")
		putAndDelete(t, n, "token.deleted")
		clustertest.Put(t, n, "token.live", "secret")
		if purged, err := c.PurgeAll(ctx, "token.>"); purged != want || err != nil {
			t.Errorf("with history %t, PurgeAll = %d, %v; want %d", history, purged, err, want)
		}
		for _, key := range []string{"token.expired", "token.deleted", "token.live"} {
			wantReplay(t, n, key, from, "gone")
		}
		wantReplay(t, n, "other", from, "other=kept", "other=", "synced")
	}
}

// TestPurgeAllMissesNoKeyThatVanishes: a key is deleted after each of the purge's requests in turn,
// so it falls between any two.
func TestPurgeAllMissesNoKeyThatVanishes(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx := wait.Bounded(t)
	if err := n.DisableHistory(ctx); err != nil {
		t.Fatal(err)
	}
	for turn := range 6 {
		key, messages := fmt.Sprintf("t%d.token", turn), 0
		from := clustertest.Put(t, n, key, "secret") - 1
		c := clientWithHook(t, n, func() bool { messages++; return messages > turn }, func() {
			if _, err := n.Delete(ctx, key); err != nil && !errors.Is(err, fsm.ErrNotFound) {
				t.Error(err)
			}
		})
		if _, err := c.PurgeAll(ctx, fmt.Sprintf("t%d.>", turn)); err != nil {
			t.Fatal(err)
		}
		wantReplay(t, n, key, from, "gone")
	}
}

// wantReplayable purges token.> as the user ops, who lacks a permission for subject.
func wantReplayable(t *testing.T, n *node.Node, subject string) *nats.Client {
	t.Helper()
	conn := clustertest.Connect(t, n.NATSURL(), append(nats.ClientConn(), natsgo.UserInfo("ops", "secret"))...)
	c, err := nats.NewClient(nats.ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	if _, err := c.PurgeAll(wait.Bounded(t), "token.>"); !errors.Is(err, nats.ErrReplayable) || !strings.Contains(err.Error(), subject) {
		t.Errorf("PurgeAll returns %v, want ErrReplayable about %s", err, subject)
	}
	return c
}

// TestPurgeAllWithoutAcknowledgements: the live keys fit in a reply that needs none, but the
// remembered deletes do not.
func TestPurgeAllWithoutAcknowledgements(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, `authorization { users = [
		{user: ops, password: secret, permissions: {publish: {deny: "kv.ack.>"}, subscribe: ">"}}
	] }`)
	n := clustertest.StartReady(t, config)
	if err := n.DisableHistory(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	for i := range 3000 {
		putAndDelete(t, n, fmt.Sprintf("token.x.%0500d", i))
	}
	from := clustertest.Put(t, n, "token.live", "secret") - 1
	c := wantReplayable(t, n, "kv.ack.")
	wantNext(t, startFrom(t, c, "token.live", from, nats.WatchOptions{}), "gone")
}

// TestPurgeAllContinuesPastForbiddenKeys: more keys are forbidden than requests can be in flight,
// so others follow a rejection.
func TestPurgeAllContinuesPastForbiddenKeys(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	config.NATSConfig = clustertest.NATSConfigFile(t, `authorization { users = [
		{user: ops, password: secret, permissions: {publish: {deny: ["kv.delete.token.root.>", "kv.batch", "kv.node.>"]}, subscribe: ">"}}
	] }`)
	n := clustertest.StartReady(t, config)
	ctx, from := wait.Bounded(t), n.Revision()
	if err := n.DisableHistory(ctx); err != nil {
		t.Fatal(err)
	}
	var allowed []string
	for i := range 2 * nats.MaxOperations {
		if putAndDelete(t, n, fmt.Sprint("token.root.", i)); i%8 == 0 {
			allowed = append(allowed, fmt.Sprint("token.user.", i))
		}
	}
	putAndDelete(t, n, allowed...)
	c := wantReplayable(t, n, "kv.delete.token.root.")
	for _, key := range allowed {
		wantNext(t, startFrom(t, c, key, from, nats.WatchOptions{}), "gone")
	}
}

// TestPurgeAllSparesRecreatedKeys: the owner of an expired key puts it again once the live keys are
// gone.
func TestPurgeAllSparesRecreatedKeys(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx := wait.Bounded(t)
	expire(t, n, "token.back", "old")
	clustertest.Put(t, n, "token.live", "secret")
	c := clientWithHook(t, n, func() bool { _, err := n.Get(ctx, "token.live"); return errors.Is(err, fsm.ErrNotFound) }, func() {
		if _, err := n.Put(ctx, "token.back", []byte("new")); err != nil {
			t.Error(err)
		}
	})
	if purged, err := c.PurgeAll(ctx, "token.>"); purged != 1 || err != nil {
		t.Errorf("PurgeAll = %d, %v; want 1", purged, err)
	}
	clustertest.WantEntry(t, n, "token.back", "new")
}
