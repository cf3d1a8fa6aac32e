package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const searchQuota = 20_000

func limitSearch(c *node.Config) { c.MaxPrefixBytes = map[string]int64{"search": searchQuota} }

// fillSearch writes one key that takes exactly the quota of the prefix search.
func fillSearch(t *testing.T, n *node.Node) {
	t.Helper()
	const key = "search.large"
	if _, err := clientOf(t, n).Put(wait.Bounded(t), key, make([]byte, searchQuota-200-len(key))); err != nil {
		t.Fatal(err)
	}
}

// wantSearchFull checks that n rejects a new key under search, over NATS and HTTP, but accepts one
// elsewhere.
func wantSearchFull(t *testing.T, n *node.Node) {
	t.Helper()
	const message = "the prefix is full: search uses 20000 of 20000 bytes, and the write needs 210 more; delete keys under it, or raise --max-prefix-bytes"
	client := clientOf(t, n)
	_, err := client.Put(wait.Bounded(t), "search.new", nil)
	if !errors.Is(err, nats.ErrQuotaExceeded) || !errors.Is(err, &nats.Error{Code: nats.CodeQuotaExceeded}) ||
		!strings.Contains(err.Error(), message) || strings.Contains(err.Error(), "store is full") {
		t.Errorf("over NATS: %v; want 507 with %q", err, message)
	}
	resp := clustertest.Do(t, "PUT", n.HTTPURL()+"/v1/kv/search.new", "")
	if resp.Code != 507 || !strings.Contains(resp.Body, `"quota_exceeded"`) || !strings.Contains(resp.Body, message) {
		t.Errorf("over HTTP: %d %s; want 507 with %q", resp.Code, resp.Body, message)
	}
	if _, err := client.Put(wait.Bounded(t), "shop.new", nil); err != nil {
		t.Errorf("under another prefix: %v", err)
	}
}

func TestEveryNodeRejectsGrowthOfAFullPrefix(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.InMemory, clustertest.WithHTTP, limitSearch)
	fillSearch(t, nodes[0])
	for _, n := range nodes {
		wantSearchFull(t, n)
		wait.Eventually(t, "the metric equals the size of the prefix", func() bool {
			_, metrics := clustertest.Fetch(t, "GET", n.HTTPURL()+"/metrics")
			return strings.Contains(metrics, fmt.Sprintf("watchcast_prefix_bytes{node=%q,prefix=\"search\"} %d\n", n.ID(), searchQuota))
		})
	}

	leader, others := clustertest.Split(t, nodes)
	clustertest.Shutdown(t, leader)
	wantSearchFull(t, clustertest.AwaitLeader(t, others))
}

func TestFullPrefixStillLocksHoldsAndDeletes(t *testing.T) {
	t.Parallel()
	n, ctx := startInMemory(t, limitSearch), wait.Bounded(t)
	fillSearch(t, n)
	client := clientOf(t, n)
	held, err := lock.Acquire(ctx, client, "search.cleanup", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer held.Release()
	release, err := client.Register(ctx, "search.service.1", []byte("10.0.0.5:80"), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer release()
	_, remove := client.Delete(ctx, "search.large")
	_, put := client.Put(ctx, "search.new", nil)
	if err := errors.Join(remove, put); err != nil {
		t.Error(err)
	}
}

func TestPrefixIsCountedAfterASnapshotAndARestore(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	onDisk := func(c *node.Config) { c.InMemory, c.DataDir = false, dir }
	n := startInMemory(t, onDisk) // without a quota
	fillSearch(t, n)
	backup, _ := clustertest.BackupOf(t, n)
	clustertest.TakeSnapshot(t, n)
	clustertest.Stop(t, n)

	n = startInMemory(t, onDisk, limitSearch)
	wantSearchFull(t, n)
	if _, err := n.Delete(wait.Bounded(t), "search.large"); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, n, "search.other", "the restore removes this")
	if _, err := n.Restore(wait.Bounded(t), bytes.NewReader(backup)); err != nil {
		t.Fatal(err)
	}
	wantSearchFull(t, n)
}
