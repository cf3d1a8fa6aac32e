package http_test

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestHTTPWatchOfSeveralPatterns: the patterns share one initial state and one order, and a batch
// across them has one ID, also when the watch resumes at another node.
func TestHTTPWatchOfSeveralPatterns(t *testing.T) {
	t.Parallel()
	leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP))
	for _, key := range []string{"shop.a", "other", "shared.a", "x,y"} {
		clustertest.Put(t, leader, key, "1")
	}
	const path = "/v1/watch?match=shop.>&match=x%2Cy&match=shared.*&initial"
	s := clustertest.WatchHTTP(t, others[0].HTTPURL()+path, "")
	s.Wants("put shared.a 1", "put shop.a 1", "put x,y 1", "synced")
	before := s.ID
	var ops []node.Op
	for _, key := range []string{"shop.a", "other", "shared.a", "shop.b"} {
		ops = append(ops, node.OpPut(key, []byte("2")))
	}
	if _, err := leader.Batch(wait.Bounded(t), ops); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, leader, "x,y", "3")
	for _, s := range []*clustertest.EventStream{s, clustertest.WatchHTTP(t, leader.HTTPURL()+path, before)} {
		s.Wants("put shop.a 2", "put shared.a 2", "put shop.b 2")
		if s.ID != before {
			t.Errorf("the ID within the batch is %s, want %s", s.ID, before)
		}
		s.Wants("put x,y 3")
	}
}

// TestResumeCoversEveryPattern: a position that the ring has passed is valid only if all patterns
// were quiet, and a purged value is withheld in any of them.
func TestResumeCoversEveryPattern(t *testing.T) {
	t.Parallel()
	c := clustertest.SingleWithHTTP(t)
	c.Ring = fanout.RingOptions{Slots: 16}
	n := clustertest.StartReady(t, c)
	resume := func(query string, after uint64, want string) {
		t.Helper()
		clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?"+query, fmt.Sprint(after)).Wants(want)
	}
	old := clustertest.Put(t, n, "a.1", "seen")
	for range 40 {
		clustertest.Put(t, n, "busy.1", "")
	}
	recent := clustertest.Put(t, n, "b.1", "missed")
	resume("match=a.>&match=b.>", old, "put b.1 missed")
	resume("match=a.>&match=busy.>", old, "reset")

	clustertest.Put(t, n, "b.secret", "purged")
	if _, err := clustertest.NewClient(t, n.NATSURL()).Delete(wait.Bounded(t), "b.secret", nats.Purge()); err != nil {
		t.Fatal(err)
	}
	resume("match=a.>&match=b.>", recent, "reset")
}

// TestBadListsOfPatterns: no route ignores a pattern, and no watch takes a list for one key.
func TestBadListsOfPatterns(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	wants := map[string]string{
		"watch?match=a.color,a.size":                     "repeat the parameter",
		"watch?match=c&match=a.>,b.>":                    "repeat the parameter",
		"watch?match=a.%3E%2Cb.%3E":                      "a comma does not separate patterns",
		"watch?match=a.>&match=a.b":                      "overlap",
		"watch?match=a&match=":                           "it is empty",
		"watch?match=a&initial&initial":                  "initial appears twice",
		"watch?match=a" + strings.Repeat("&match=b", 16): "the limit is 16",
	}
	for _, route := range strings.Fields("kv tree usage clients rights history") {
		wants[route+"?match=a.>&match=b.>"] = "match appears twice"
	}
	for path, want := range wants {
		if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/"+path, ""); got.Code != http.StatusBadRequest || !strings.Contains(got.Body, want) {
			t.Errorf("%s: %+v, want 400 with %q", path, got, want)
		}
	}
}
