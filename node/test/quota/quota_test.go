// Package quota_test checks Config.MaxDataBytes on running nodes.
package quota_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"runtime/debug"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

// keySize is what one key of these tests counts: 3 bytes of key, its value and 200 bytes.
const keySize = 1000

var value = make([]byte, keySize-200-3)

func key(i int) string { return fmt.Sprintf("k%02d", i) }

func roomFor(keys int64) func(*node.Config) {
	return func(c *node.Config) { c.MaxDataBytes = keys * keySize }
}

func bounded(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	return ctx
}

func clientOf(t *testing.T, n *node.Node) *nats.Client {
	t.Helper()
	client, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close() })
	return client
}

// fill writes that many keys, through whichever node is the leader.
func fill(t *testing.T, n *node.Node, keys int) {
	t.Helper()
	client := clientOf(t, n)
	for i := range keys {
		if _, err := client.Put(bounded(t), key(i), value); err != nil {
			t.Fatal(err)
		}
	}
}

func wantFull(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, nats.ErrQuotaExceeded) || !strings.Contains(err.Error(), "delete keys, or raise --max-data-bytes") {
		t.Errorf("%s: %v; want %v, with advice", what, err, nats.ErrQuotaExceeded)
	}
}

func request(t *testing.T, method, url, body string) (int, string) {
	t.Helper()
	req, err := http.NewRequestWithContext(bounded(t), method, url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(text)
}

func TestEveryNodeRejectsGrowthWith507(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Cluster(t, 3, roomFor(2))
	fill(t, nodes[0], 2)
	for _, n := range nodes {
		_, err := clientOf(t, n).Put(bounded(t), "new", nil)
		wantFull(t, "over NATS", err)
		if !errors.Is(err, &nats.Error{Code: nats.CodeQuotaExceeded}) {
			t.Errorf("over NATS: %v; want code 507", err)
		}
		status, body := request(t, "PUT", n.HTTPURL()+"/v1/kv/new", "x")
		if status != 507 || !strings.Contains(body, `"quota_exceeded"`) || !strings.Contains(body, "2000 of 2000 bytes") {
			t.Errorf("over HTTP: %d %s", status, body)
		}
	}
}

func TestFullStoreServesEverythingButGrowth(t *testing.T) {
	t.Parallel()
	n, ctx := nodetest.Start(t, roomFor(3)), bounded(t)
	fill(t, n, 3)
	before := n.Revision()
	_, err := n.Put(ctx, "new", nil)
	wantFull(t, "a put", err)
	_, err = n.Batch(ctx, []node.Op{node.OpPut(key(0), nil), node.OpPut(key(3), value)})
	wantFull(t, "a batch", err)
	if !errors.Is(err, node.ErrQuotaExceeded) || n.Revision() != before {
		t.Errorf("%v, and the revision went from %d to %d", err, before, n.Revision())
	}

	w, err := n.WatchKey(ctx, key(0))
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	client := clientOf(t, n)
	_, overwrite := client.Put(ctx, key(0), value, nats.TTL(time.Hour))
	renew := client.Renew(ctx, key(0), time.Hour)
	_, get := client.Get(ctx, key(0))
	_, watch := w.Next(ctx)
	_, rename := n.Batch(ctx, []node.Op{node.OpPut(key(3), value), node.OpDelete(key(1))})
	_, remove := client.Delete(ctx, key(2))
	_, refill := client.Put(ctx, key(4), value)
	if err := errors.Join(overwrite, renew, get, watch, rename, remove, refill); err != nil {
		t.Error(err)
	}
}

func TestConcurrentWritersFillTheQuotaExactly(t *testing.T) {
	t.Parallel()
	n, ctx := nodetest.Start(t, roomFor(10), func(c *node.Config) { c.InMemory, c.DataDir = false, t.TempDir() }), bounded(t)
	for i := range 20 { // failed writes return their share
		if _, err := n.Put(ctx, key(i), value, node.IfRevision(1)); !errors.Is(err, nats.ErrConflict) {
			t.Fatal(err)
		}
	}
	var writers sync.WaitGroup
	for i := range 100 {
		writers.Go(func() {
			if _, err := n.Put(ctx, key(i), value); err != nil {
				wantFull(t, key(i), err)
			}
		})
	}
	writers.Wait()
	if s := n.Status(); s.Keys != 10 || s.Data != (node.DataSize{Bytes: 10 * keySize, Limit: 10 * keySize}) {
		t.Errorf("%d keys, %+v; want 10 keys", s.Keys, s.Data)
	}
}

// wantOverfull checks a node that holds 5 keys and has room for 2.
func wantOverfull(t *testing.T, n *node.Node) {
	t.Helper()
	ctx := bounded(t)
	_, err := n.Put(ctx, "new", nil)
	wantFull(t, "a put", err)
	_, metrics := request(t, "GET", n.HTTPURL()+"/metrics", "")
	for _, line := range []string{`watchcast_data_bytes{node="node-1"} 5000`, `watchcast_data_limit_bytes{node="node-1"} 2000`} {
		if !strings.Contains(metrics, line+"\n") {
			t.Errorf("/metrics lacks %s", line)
		}
	}
	_, shrink := n.Put(ctx, key(0), nil)
	_, remove := n.Delete(ctx, key(1))
	if err := errors.Join(shrink, remove); err != nil {
		t.Error(err)
	}
}

func TestDataAboveTheQuotaOpens(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	onDisk := func(c *node.Config) { c.InMemory, c.DataDir = false, dir }
	n := nodetest.Start(t, onDisk)
	fill(t, n, 5)
	if err := n.Close(); err != nil {
		t.Fatal(err)
	}
	wantOverfull(t, nodetest.Start(t, onDisk, roomFor(2)))
}

func TestBackupAboveTheQuotaIsRestored(t *testing.T) {
	t.Parallel()
	from, into := nodetest.Start(t), nodetest.Start(t, roomFor(2))
	fill(t, from, 5)
	var backup bytes.Buffer
	if _, err := from.Backup(bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	if _, err := into.Restore(bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	wantOverfull(t, into)
}

// Not parallel: the memory limit belongs to the process.
func TestDefaultsFollowTheMemoryLimit(t *testing.T) {
	const mib = 1 << 20
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	for _, c := range []struct {
		memory, ring, want, log int64
		inMemory                bool
	}{
		{memory: 1024, want: 232, log: 128},
		{memory: 1024, want: 116, log: 128, inMemory: true},
		{memory: 512, ring: 256, want: 56, log: 128},
		{memory: 512, ring: 512, want: 32, log: 128},
		{memory: 128, want: 20, log: 32}, // with a ring of 16 MiB
	} {
		debug.SetMemoryLimit(c.memory * mib)
		n := nodetest.Start(t, func(config *node.Config) {
			config.Ring.MaxBytes = c.ring * mib
			if !c.inMemory {
				config.InMemory, config.DataDir = false, t.TempDir()
			}
		})
		if s := n.Status(); s.Data.Limit != c.want*mib || s.Log.Limit != c.log*mib {
			t.Errorf("%+v: the quota is %d bytes, and the limit of the log %d", c, s.Data.Limit, s.Log.Limit)
		}
		if debug.SetMemoryLimit(-1) != c.memory*mib {
			t.Error("the node changed the memory limit of its process")
		}
	}
}

func TestNegativeQuotaIsRejected(t *testing.T) {
	t.Parallel()
	n, err := node.Start(bounded(t), node.Config{InMemory: true, NATS: "127.0.0.1:0", HTTP: node.Off, MaxDataBytes: -1})
	defer n.Close()
	if !errors.Is(err, node.ErrConfig) || !strings.Contains(err.Error(), "MaxDataBytes is -1") {
		t.Errorf("got %v", err)
	}
}
