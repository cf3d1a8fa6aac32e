package http_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

func TestPages(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	for _, c := range []struct {
		method, path string
		code         int
		mentions     string
	}{
		{"GET", "/", 200, "/v1/status"},
		{"GET", "/healthz", 200, "ok"},
		{"HEAD", "/healthz", 200, ""},
		{"GET", "/readyz", 200, "ok"},
		{"GET", "/v1/status", 200, `"leader"`},
		{"GET", "/v1/members", 200, `"members"`},
		{"GET", "/v1/watchers", 200, `"watchers"`},
		{"GET", "/", 200, "/v1/members"},
		{"GET", "/v1/identity", 404, ""},
		{"GET", "/metrics", 200, "watchcast_revision"},
		{"GET", "/nothing", 404, ""},
		{"GET", "/healthz/deeper", 404, ""},
		{"GET", "/v1", 404, ""},
		{"POST", "/", 405, ""},
		{"POST", "/healthz", 405, ""},
		{"PUT", "/v1/status", 405, ""},
		{"DELETE", "/metrics", 405, ""},
	} {
		resp, body := clustertest.Fetch(t, c.method, n.HTTPURL()+c.path)
		if resp.StatusCode != c.code || !strings.Contains(body, c.mentions) {
			t.Errorf("%s %s: %s %q; want %d with %q", c.method, c.path, resp.Status, body, c.code, c.mentions)
		}
	}
}

func TestStatus(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.ID, config.Version = "n1", "1.2.3"
	n := clustertest.StartReady(t, config)
	stuck := clustertest.Watch(t, n, ">", fanout.WithBuffer(1))
	conn := clustertest.Connect(t, n.NATSURL())
	if _, err := conn.SubscribeSync("watch.a"); err != nil {
		t.Fatal(err)
	}
	if err := conn.FlushWithContext(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, n, "a", "x")
	clustertest.Put(t, n, "b", "x")
	revision, err := n.Delete(wait.Bounded(t), "a")
	if err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the events are published and dispatched", func() bool {
		s := n.Status()
		return s.Publish.Confirmed == revision && s.Events.Events == 3
	})
	resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/v1/status")
	if got := resp.Header.Get("Content-Type"); got != "application/json" {
		t.Errorf("content type = %q, want application/json", got)
	}
	var s map[string]any
	if err := json.Unmarshal([]byte(body), &s); err != nil {
		t.Fatalf("%s: %v", body, err)
	}
	cluster, _ := clustertest.Inside(n).Machine.Cluster()
	events, _ := s["events"].(map[string]any)
	published, _ := s["published"].(map[string]any)
	for _, c := range []struct {
		name      string
		got, want any
	}{
		{"id", s["id"], "n1"},
		{"leader", s["leader"], "n1"},
		{"version", s["version"], "1.2.3"},
		{"cluster", s["cluster"], cluster.ID},
		{"term", s["term"], float64(clustertest.Inside(n).Consensus.Raft.CurrentTerm())},
		{"revision", s["revision"], float64(revision)},
		{"keys", s["keys"], 1.0},
		{"nats", s["nats"], n.NATSURL()},
		{"events.watchers", events["watchers"], 1.0},
		{"events.matched", events["matched"], 3.0},
		{"events.dropped", events["dropped"], 2.0},
		{"published.confirmed", published["confirmed"], float64(revision)},
		{"published.events", published["events"], 2.0},
		{"published.skipped", published["skipped"], 1.0},
	} {
		if c.got != c.want {
			t.Errorf("%s is %v; want %v", c.name, c.got, c.want)
		}
	}

	_, body = clustertest.Fetch(t, "GET", n.HTTPURL()+"/metrics")
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(strings.NewReader(body))
	if err != nil {
		t.Fatalf("metrics cannot be parsed: %v\n%s", err, body)
	}
	for name, want := range map[string]float64{
		"leader": 1, "term": float64(clustertest.Inside(n).Consensus.Raft.CurrentTerm()), "revision": float64(revision), "keys": 1, "watchers": 1,
		"dispatched_events_total": 3, "watcher_matched_total": 3, "watcher_dropped_total": 2, "dispatcher_gaps_total": 0,
		"watcher_delivered_total": 0, "watcher_conflated_total": 0, "watcher_pending": 1, "watchers_cancelled_total": 0,
		"published_revision": float64(revision),
		"log_bytes":          float64(n.Status().Log.Weight), "log_limit_bytes": node.DefaultMaxLogBytes, "snapshot_bytes": 0,
	} {
		family := families["watchcast_"+name]
		if family == nil || len(family.Metric) != 1 || family.GetHelp() == "" {
			t.Errorf("watchcast_%s = %v, want one series with a help text", name, family)
			continue
		}
		m := family.Metric[0]
		if got := m.GetGauge().GetValue() + m.GetCounter().GetValue(); got != want {
			t.Errorf("watchcast_%s is %v; want %v", name, got, want)
		}
		if len(m.Label) != 1 || m.Label[0].GetName() != "node" || m.Label[0].GetValue() != "n1" {
			t.Errorf("watchcast_%s has labels %v; want node n1", name, m.Label)
		}
		if counter := m.Counter != nil; counter != strings.HasSuffix(name, "_total") {
			t.Errorf("watchcast_%s: counter = %v, want true only for names that end in _total", name, counter)
		}
	}
	stuck.Stop()
}

// TestNotReady: a node without a quorum is not ready.
func TestNotReady(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleWithHTTP(t)
	config.Raft = freeport.Address(t)
	config.Peers = map[string]string{node.DefaultID: config.Raft, "gone-1": freeport.Address(t), "gone-2": freeport.Address(t)}
	n := clustertest.Start(t, config)
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != 503 || !strings.Contains(body, "not reached yet: gone-1, gone-2") {
		t.Errorf("/readyz: %s %q; want 503", resp.Status, body)
	}
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/healthz"); resp.StatusCode != 200 {
		t.Errorf("/healthz: %s %q; want 200", resp.Status, body)
	}
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/v1/status"); resp.StatusCode != 200 || !strings.Contains(body, `"leader": ""`) || strings.Contains(body, "published") {
		t.Errorf("/v1/status: %s %q; want 200 without a leader", resp.Status, body)
	}
	if resp, _ := clustertest.Fetch(t, "GET", n.HTTPURL()+"/metrics"); resp.StatusCode != 200 {
		t.Errorf("/metrics: %s; want 200", resp.Status)
	}
}

// TestReadyWhenUpToDate: a node that knows its leader, but also knows that it is missing changes,
// is not ready and reports its progress.
func TestReadyWhenUpToDate(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	revision := clustertest.Put(t, n, "k", "v")
	beacons := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), "k")
	var beacon protocol.Beacon
	beacons.Until("a beacon arrives", func(s *clustertest.Subscriber) bool {
		if len(s.Beacons) > 0 {
			beacon = s.Beacons[0]
		}
		return len(s.Beacons) > 0
	})
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != 200 {
		t.Fatalf("/readyz: %s %q; want 200", resp.Status, body)
	}
	beacon.Published = revision + 3 // changes that the node lacks
	data, err := json.Marshal(beacon)
	if err != nil {
		t.Fatal(err)
	}
	if err := clustertest.Inside(n).Broker.Publisher.Publish(beacons.Subjects.Beacon(), data); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the node receives the beacon", func() bool {
		return clustertest.Inside(n).Publishing.PublishedRevision() == beacon.Published
	})
	want := fmt.Sprintf("catching up with %s: revision %d of %d", n.ID(), revision, beacon.Published)
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != 503 || !strings.Contains(body, want) {
		t.Errorf("/readyz: %s %q; want 503 with %q", resp.Status, body, want)
	}
	if resp, _ := clustertest.Fetch(t, "GET", n.HTTPURL()+"/healthz"); resp.StatusCode != 200 {
		t.Errorf("/healthz: %s; want 200", resp.Status)
	}
	for n.Revision() < beacon.Published {
		clustertest.Put(t, n, "k", "v")
	}
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != 200 {
		t.Errorf("/readyz: %s %q; want 200", resp.Status, body)
	}
}

// TestReadyNeedsNATS: a node whose external NATS server is stopped is not ready, because it cannot
// serve.
func TestReadyNeedsNATS(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	config := clustertest.SingleWithHTTP(t)
	config.NATS, config.NATSURL = "", broker.ClientURL()
	n := clustertest.StartReady(t, config)
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != 200 {
		t.Fatalf("/readyz: %s %q; want 200", resp.Status, body)
	}
	broker.Shutdown()
	wait.Eventually(t, "the node notices the fault", func() bool { return !clustertest.Inside(n).Broker.Service.IsConnected() })
	if resp, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/readyz"); resp.StatusCode != 503 || !strings.Contains(body, "no connection to the NATS server at "+broker.ClientURL()) {
		t.Errorf("/readyz: %s %q; want 503", resp.Status, body)
	}
}

// electWithoutNATS returns a leader that was elected after the external NATS server at url had
// stopped.
func electWithoutNATS(t *testing.T) (leader *node.Node, url string) {
	t.Helper()
	broker, _ := natstest.StartBroker(t)
	url = broker.ClientURL()
	old, others := clustertest.Split(t, clustertest.StartCluster(t, 3, clustertest.WithHTTP, clustertest.QuickClose, func(c *node.Config) {
		c.NATS, c.Routes, c.JoinRoutes, c.NATSURL = "", "", nil, url
	}))
	written := clustertest.Put(t, old, "k", "v")
	for _, n := range others { // without either, the next leader would not get as far as recording its term
		inside := clustertest.Inside(n)
		wait.Within(t, n.ID()+" serves stale reads", func() struct{} { return <-inside.ServesStale })
		wait.Eventually(t, n.ID()+" records the published write", func() bool {
			position, _ := inside.Publishing.Record.Get()
			return position.Revision >= written
		})
	}
	broker.Shutdown()
	for _, n := range others {
		wait.Eventually(t, n.ID()+" notices the outage", func() bool { return clustertest.Inside(n).Broker.Unready() != "" })
	}
	clustertest.Kill(t, old, others[0])
	leader, _ = clustertest.Split(t, others)
	return leader, url
}

// TestLeaderElectedWithoutNATSReportsTheOutage: such a leader cannot start its term, and /readyz
// gives the cause.
func TestLeaderElectedWithoutNATSReportsTheOutage(t *testing.T) {
	t.Parallel()
	leader, url := electWithoutNATS(t)
	want := "no connection to the NATS server at " + url
	if resp, body := clustertest.Fetch(t, "GET", leader.HTTPURL()+"/readyz"); resp.StatusCode != 503 || !strings.Contains(body, want) {
		t.Errorf("/readyz: %s %q; want 503 and %q", resp.Status, body, want)
	}
}

// TestLeaderElectedWithoutNATSStopsInTime: Close does not wait for the 10 s in which the NATS
// server could confirm the subscriptions.
func TestLeaderElectedWithoutNATSStopsInTime(t *testing.T) {
	t.Parallel()
	wait.Faster(t, "Close", 8*time.Second, func() time.Duration {
		leader, _ := electWithoutNATS(t)
		inside := clustertest.Inside(leader)
		wait.Eventually(t, "the leader begins its term", func() bool {
			position, _ := inside.Publishing.Record.Get()
			return position.Term == inside.Consensus.CurrentTerm()
		})
		began := time.Now()
		clustertest.Shutdown(t, leader)
		return time.Since(began)
	})
}

// TestTwoNodesInOneProcess: nodes in the same process share nothing, not even metrics.
func TestTwoNodesInOneProcess(t *testing.T) {
	t.Parallel()
	a, b := clustertest.StartReady(t, clustertest.SingleWithHTTP(t)), clustertest.StartReady(t, clustertest.SingleWithHTTP(t))
	clustertest.Put(t, a, "k", "v")
	for n, want := range map[*node.Node]string{a: `watchcast_keys{node="node-1"} 1`, b: `watchcast_keys{node="node-1"} 0`} {
		if _, body := clustertest.Fetch(t, "GET", n.HTTPURL()+"/metrics"); !strings.Contains(body, want) {
			t.Errorf("metrics lack %q", want)
		}
	}
	if a.Status().Cluster == b.Status().Cluster {
		t.Errorf("two clusters have the same ID, %s", fmt.Sprint(a.Status().Cluster))
	}
}
