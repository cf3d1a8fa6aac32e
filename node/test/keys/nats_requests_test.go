package keys_test

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestService: the protocol of the key-value service, as a client sees it.
func TestService(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	config.MaxPayload = 64 << 10
	n := clustertest.StartReady(t, config)
	conn := clustertest.Connect(t, n.NATSURL())
	ask := func(subject, value string, headers ...string) (*natsgo.Msg, string) {
		t.Helper()
		m := natsgo.NewMsg(subject)
		m.Data = []byte(value)
		for i := 0; i < len(headers); i += 2 {
			m.Header.Set(headers[i], headers[i+1])
		}
		reply, err := conn.RequestMsgWithContext(wait.Bounded(t), m)
		if err != nil {
			t.Fatalf("%s: %v", subject, err)
		}
		return reply, reply.Header.Get("Nats-Service-Error-Code")
	}
	ok := func(reply *natsgo.Msg, code string) uint64 {
		t.Helper()
		revision, err := clustertest.RevisionOf(reply)
		if err != nil {
			t.Fatal(err)
		}
		return revision
	}
	first := ok(ask("kv.put.k", "one", "Kv-If-Rev", "0"))
	second := ok(ask("kv.put.k", "two", "Kv-If-Rev", fmt.Sprint(first)))
	if reply, _ := ask("kv.get.k", ""); string(reply.Data) != "two" || ok(reply, "") != second {
		t.Fatalf("get: %q %v", reply.Data, reply.Header)
	}
	for _, c := range []struct {
		subject, value, code, mentions string
		headers                        []string
	}{
		{"kv.put.k", "x", "409", fmt.Sprint(second), []string{"Kv-If-Rev", fmt.Sprint(first)}},
		{"kv.put.k", "x", "409", fmt.Sprint(second), []string{"kv-if-rev", "0"}},
		{"kv.delete.k", "", "409", fmt.Sprint(second), []string{"Kv-If-Rev", "1"}},
		{"kv.put.k", "x", "400", "Kv-If-Rev", []string{"Kv-If-Rev", "new"}},
		{"kv.put.k", "x", "400", "Kv-If-Rev", []string{"Kv-If-Rev", "-1"}},
		{"kv.put.k", "x", "400", "Kv-TTL", []string{"Kv-Ttl", "soon"}},
		{"kv.delete.k", "", "400", "Kv-Ttl", []string{"Kv-Ttl", "1s"}},
		{"kv.get.k", "", "400", "Kv-If-Rev", []string{"Kv-If-Rev", "1"}},
		{"kv.get.absent", "", "404", `"absent"`, nil},
		{"kv.delete.absent", "", "404", `"absent"`, nil},
		{"kv.put", "", "400", "kv.put.<key>", nil},
		{"kv.put.k", strings.Repeat("x", config.MaxPayload-clustertest.ValueHeadroom+1), "413", "limit", nil},
	} {
		reply, code := ask(c.subject, c.value, c.headers...)
		if text := reply.Header.Get("Nats-Service-Error"); code != c.code || !strings.Contains(text, c.mentions) || len(reply.Data) > 0 {
			t.Errorf("%s %v: %s %q %q; want %s with %q", c.subject, c.headers, code, text, reply.Data, c.code, c.mentions)
		}
	}
	clustertest.WantValue(t, n, "k", "two", second)
	gone := ok(ask("kv.delete.k", "", "Kv-If-Rev", fmt.Sprint(second)))
	if gone <= second {
		t.Errorf("the delete has revision %d, want it above the put's %d", gone, second)
	}
	if _, code := ask("kv.get.k", ""); code != "404" {
		t.Errorf("get of a deleted key: code %q; want 404", code)
	}

	var info struct {
		Name      string
		Metadata  map[string]string
		Endpoints []struct{ Name, Subject, QueueGroup string }
	}
	reply, _ := ask("$SRV.INFO.watchcast", "")
	if err := json.Unmarshal(reply.Data, &info); err != nil {
		t.Fatal(err)
	}
	if len(info.Endpoints) != 10 || info.Metadata["node"] != node.DefaultID || info.Metadata["cluster"] == "" {
		t.Errorf("service info = %s, want 10 endpoints and the node's and cluster's IDs", reply.Data)
	}
}

// TestPipelinedRequests: if a client sends requests without waiting for replies, its writes take
// effect in the order in which it sent them.
func TestPipelinedRequests(t *testing.T) {
	t.Parallel()
	for range clustertest.Attempts {
		if pipelinedRequests(t) {
			return
		}
		t.Log("retrying: the host paused until the NATS server closed the node's connection, which lost the requests on it")
	}
	t.Errorf("the host paused for too long in all %d attempts", clustertest.Attempts)
}

// pipelinedRequests returns false if a reply is missing because the node had to reconnect to its
// NATS server. NATS does not retry requests, and neither does this client.
func pipelinedRequests(t *testing.T) (answered bool) {
	t.Helper()
	const requests = 1000
	n := clustertest.StartReady(t, clustertest.Single(t))
	published := clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL()), ">")
	conn := clustertest.Connect(t, n.NATSURL())
	inbox := conn.NewInbox()
	replies, err := conn.SubscribeSync(inbox + ".*")
	if err != nil {
		t.Fatal(err)
	}
	for i := range requests {
		if err := conn.PublishRequest("kv.put.k", fmt.Sprintf("%s.%d", inbox, i), []byte(fmt.Sprint(i))); err != nil {
			t.Fatal(err)
		}
	}
	var last uint64
	for i := range requests {
		m, err := replies.NextMsgWithContext(wait.Bounded(t))
		var revision uint64
		if err == nil {
			revision, err = clustertest.RevisionOf(m)
		}
		if want := fmt.Sprintf("%s.%d", inbox, i); err != nil || m.Subject != want || revision <= last {
			if clustertest.Inside(n).Broker.Service.Stats().Reconnects > 0 {
				return false
			}
			t.Fatalf("reply %d is %+v, %v, after revision %d", i, m, err, last)
		}
		last = revision
	}
	for i, e := range published.Seen(last) {
		if string(e.Value) != fmt.Sprint(i) {
			t.Fatalf("event %d belongs to request %s, want the order of the requests", i, e.Value)
		}
	}
	published.NoResets()
	return true
}

// TestEventMessage: the subject, headers and payload of the message for a change.
func TestEventMessage(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	conn := clustertest.Connect(t, n.NATSURL())
	sub, err := conn.SubscribeSync("watch.k")
	if err != nil {
		t.Fatal(err)
	}
	first, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.k", []byte("\xff\x00")))
	if err != nil {
		t.Fatal(err)
	}
	second, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.delete.k", nil))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []struct{ op, data, rev, prev string }{
		{"put", "\xff\x00", fmt.Sprint(first), "0"},
		{"delete", "", fmt.Sprint(second), fmt.Sprint(first)},
	} {
		m, err := sub.NextMsgWithContext(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		h := m.Header
		if string(m.Data) != want.data || h.Get("Watch-Op") != want.op || h.Get("Watch-Rev") != want.rev || h.Get("Watch-Prev") != want.prev || !strings.HasSuffix(h.Get("Watch-Time"), "Z") ||
			h.Get("Watch-After") != want.prev || h.Get("Watch-Link") != protocol.Epoch(n.ClusterID())+" "+want.prev || len(h) != 7 {
			t.Errorf("received %q %v; want %+v", m.Data, h, want)
		}
	}
}
