package history_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"reflect"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestTimelineIsTheSameOnEveryRoute: the history of a pattern is the same over NATS and HTTP, at
// every node.
func TestTimelineIsTheSameOnEveryRoute(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.InMemory)
	leader, _ := clustertest.Split(t, nodes)
	ctx := wait.Bounded(t)
	clustertest.Put(t, leader, "shop.oldest", "")
	put := must(leader.Put(ctx, "shop.a b", []byte("blue"), node.Author("ann")))(t)
	clustertest.Put(t, leader, "shopping", "")
	deleted := must(leader.Delete(ctx, "shop.a b"))(t)
	want := fmt.Sprintf(`%d "" [{shop.a%%20b delete 0  { false  }}] %d "ann" [{shop.a%%20b put 4 blue { false  }}] true`, deleted, put)

	check := func(route string, page nats.Timeline) {
		t.Helper()
		got := ""
		for _, r := range page.Revisions {
			got += fmt.Sprintf("%d %q %v ", r.Revision, r.Author, r.Changes)
		}
		got += fmt.Sprint(page.More)
		if got != want {
			t.Errorf("%s: %s\nwant %s", route, got, want)
		}
	}
	for _, n := range nodes {
		var page nats.Timeline
		if err := json.Unmarshal([]byte(clustertest.Do(t, "GET", n.HTTPURL()+"/v1/history?match=shop.>&limit=2", "").Body), &page); err != nil {
			t.Fatal(err)
		}
		check("HTTP", page)
		c := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL()))
		for _, options := range [][]nats.ReadOption{nil, {nats.AnyNode()}, {nats.StaleRead(deleted)}} {
			if other := must(c.Timeline(ctx, "shop.>", nats.TimelineQuery{Limit: 2}, options...))(t); !reflect.DeepEqual(other.Revisions, page.Revisions) {
				t.Errorf("the timelines differ:\nover NATS: %+v\nover HTTP: %+v", other, page)
			}
		}
	}
}

func TestTimelineReportsGaps(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	ctx, c := wait.Bounded(t), clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL()))
	if page := must(c.Timeline(ctx, ">", nats.TimelineQuery{}))(t); page.Gaps == nil {
		t.Error("Gaps = nil, want an empty list")
	}
	var revisions []uint64
	for i := range 11 {
		revisions = append(revisions, must(n.Put(ctx, "app.a b", fmt.Append(nil, i)))(t))
	}
	var overHTTP nats.Timeline
	if err := json.Unmarshal([]byte(clustertest.Do(t, "GET", n.HTTPURL()+"/v1/history?match=app.>", "").Body), &overHTTP); err != nil {
		t.Fatal(err)
	}
	for route, page := range map[string]nats.Timeline{"HTTP": overHTTP, "NATS": must(c.Timeline(ctx, "app.>", nats.TimelineQuery{}))(t)} {
		if want := []protocol.TimelineGap{{Key: "app.a%20b", Before: revisions[1]}}; !reflect.DeepEqual(page.Gaps, want) {
			t.Errorf("%s: Gaps = %v, want %v", route, page.Gaps, want)
		}
		for _, r := range page.Revisions {
			if want := r.Revision == revisions[1]; r.NoUndo != want {
				t.Errorf("%s: NoUndo of revision %d = %v, want %v", route, r.Revision, r.NoUndo, want)
			}
		}
	}
}

// TestTimelinePagesFitAMessage uses keys and values that grow the most in JSON.
func TestTimelinePagesFitAMessage(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	ctx, c := wait.Bounded(t), clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL()))
	const batches = 5
	for b := range batches {
		batch := make([]nats.Operation, nats.MaxOperations)
		for i := range batch {
			batch[i] = nats.Operation{Key: fmt.Sprint("k.", b, ".", i, strings.Repeat("\x01", 1000)), Value: make([]byte, 500)}
		}
		must(c.Batch(ctx, batch))(t)
	}
	changes := 0
	for q, more := (nats.TimelineQuery{Limit: protocol.MaxTimelineRevisions}), true; more; {
		page := must(c.Timeline(ctx, "k.>", q))(t)
		for _, r := range page.Revisions {
			changes, q.Before = changes+len(r.Changes), r.Revision
		}
		more = page.More
	}
	if changes != batches*nats.MaxOperations {
		t.Errorf("the pages hold %d changes, want every change once", changes)
	}
}

func TestBadTimelineQueries(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	conn := clustertest.Connect(t, n.NATSURL())
	for _, query := range []string{"limit=0", "limit=1001", "limit=1&limit=2", "before=0", "before=1,110", "at=yesterday", "after=1", "limit=%zz"} {
		if got := clustertest.Do(t, "GET", n.HTTPURL()+"/v1/history?"+query, ""); got.Code != http.StatusBadRequest {
			t.Errorf("%s over HTTP: %d %s; want 400", query, got.Code, got.Body)
		}
		reply := must(conn.RequestMsgWithContext(wait.Bounded(t), &natsgo.Msg{Subject: "kv.since", Header: natsgo.Header{protocol.HeaderTimeline: {query}}}))(t)
		if code := reply.Header.Get("Nats-Service-Error-Code"); code != "400" {
			t.Errorf("%s over NATS: %q %s; want 400", query, code, reply.Data)
		}
	}
}
