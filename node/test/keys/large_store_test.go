package keys_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keytree"
	"github.com/watchcast/watchcast/internal/server/scan"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestLongScanFindsItsKeys: every kind of reader gets the few matches of a long scan, and none of
// its pauses.
func TestLongScanFindsItsKeys(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.HTTP = "127.0.0.1:0"
	n := clustertest.StartReady(t, config)
	ctx, client := wait.Bounded(t), clustertest.NewClient(t, n.NATSURL())
	if _, err := client.Import(ctx, func(yield func(nats.Operation, error) bool) {
		for i := 0; i < (scan.ShortPauses+2)*keytree.PauseAfter && yield(nats.Operation{Key: fmt.Sprint("user.", i, ".name")}, nil); i++ {
		}
	}, nil); err != nil {
		t.Fatal(err)
	}
	const pattern = "user.*.role"
	want := []string{"user.0.role", "user.9999.role"}
	for _, key := range want {
		clustertest.Put(t, n, key, "admin")
	}
	check := func(reader string, got []string) {
		t.Helper()
		if !slices.Equal(got, want) {
			t.Errorf("%s returned the keys %q, want %q", reader, got, want)
		}
	}
	keysOf := func(l *nats.Changes, err error) (keys []string) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		for c, err := range l.All() {
			if err != nil {
				t.Fatal(err)
			}
			keys = append(keys, c.Key)
		}
		return keys
	}
	check("kv.list", keysOf(client.List(ctx, pattern)))
	check("kv.since", keysOf(client.Since(ctx, pattern, 0)))
	check("kv.stale.list", keysOf(client.List(ctx, pattern, nats.StaleRead(0))))
	check("kv.stale.list from the cache", keysOf(client.List(ctx, pattern, nats.StaleRead(0))))

	var local []string
	w := clustertest.Watch(t, n, pattern, fanout.WithInitial())
	for e := clustertest.Next(t, w); e.Op != fanout.Progress; e = clustertest.Next(t, w) {
		local = append(local, e.Key)
	}
	check("an in-process watcher", local)
	if keys := clustertest.KeysOf(t, n, pattern); len(keys) != len(want) {
		t.Errorf("Node.List returned %v, want the keys %q", keys, want)
	}

	base := n.HTTPURL()
	if _, body := clustertest.Fetch(t, http.MethodGet, base+"/v1/kv?match="+pattern); strings.Count(body, "\n") != 2 || strings.Count(body, `.role"`) != 2 {
		t.Errorf("the HTTP list is %.300q, want the keys %q", body, want)
	}
	clustertest.WatchHTTP(t, base+"/v1/watch?initial&match="+pattern, "").Wants("put user.0.role admin", "put user.9999.role admin", "synced")
}
