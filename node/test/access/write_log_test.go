package access_test

import (
	"encoding/json"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestWriteLog: each change to a key is logged once in the cluster. An HTTP write is logged with
// its user and address by the node that received it, even a follower. A NATS write is logged with
// its reply subject by the leader.
func TestWriteLog(t *testing.T) {
	t.Parallel()
	users := rightsFile(t)
	nodes := clustertest.StartCluster(t, 2, clustertest.WithHTTP, func(c *node.Config) {
		c.NATSConfig, c.WriteLog = users, filepath.Join(t.TempDir(), "writes.log")
	})
	leader, others := clustertest.Split(t, nodes)
	follower := others[0]
	type line struct {
		User, Address, Reply, Op, Key string
		Revision                      uint64
	}
	logged := func(n *node.Node) (all []line) {
		text, _ := os.ReadFile(clustertest.ConfigOf(n).WriteLog)
		for one := range strings.Lines(string(text)) {
			var l line
			if err := json.Unmarshal([]byte(one), &l); err != nil {
				t.Fatalf("%q: %v", one, err)
			}
			all = append(all, l)
		}
		return all
	}
	send := func(method, path, body string, want int) {
		t.Helper()
		if got := clustertest.Do(t, method, follower.HTTPURL()+path, body, "Authorization", basic("app", "secret")); got.Code != want {
			t.Fatalf("%s %s: %+v", method, path, got)
		}
	}
	send("PUT", "/v1/kv/app.k", "v", http.StatusOK)
	send("PUT", "/v1/kv/other.k", "v", http.StatusForbidden)
	send("DELETE", "/v1/kv/app.k", "", http.StatusForbidden)
	send("POST", "/v1/batch", `[{"op":"put","key":"app.a","value":""},{"op":"put","key":"app.b","value":""}]`, http.StatusOK)
	send("POST", "/v1/batch", `[{"op":"put","key":"app.a","value":"","if_rev":1}]`, http.StatusConflict)
	wait.Eventually(t, "the node that received the requests logs the changes", func() bool { return len(logged(follower)) == 3 })
	for i, key := range []string{"app.k", "app.a", "app.b"} {
		if l := logged(follower)[i]; l.User != "app" || l.Op != "put" || l.Key != key || l.Revision == 0 || !strings.HasPrefix(l.Address, "127.0.0.1:") {
			t.Errorf("line %d = %+v, want a put by app with its key, revision and address", i, l)
		}
	}

	// A renamed file is left alone.
	old := clustertest.ConfigOf(leader).WriteLog + ".1"
	if err := os.Rename(clustertest.ConfigOf(leader).WriteLog, old); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(old); err != nil || len(text) > 0 {
		t.Errorf("the leader logged the follower's requests: %s, %v", text, err)
	}
	conn := clustertest.Connect(t, leader.NATSURL(), natsgo.UserInfo("admin", "secret"))
	wait.Eventually(t, "the leader logs requests over NATS in a new file", func() bool {
		if _, err := clustertest.RevisionOf(clustertest.Request(t, conn, "kv.put.x", nil)); err != nil {
			t.Fatal(err)
		}
		all := logged(leader)
		return len(all) > 0 && strings.HasPrefix(all[0].Reply, "_INBOX.") && all[0].Key == "x" && all[0].User == ""
	})
	if len(logged(follower)) != 3 {
		t.Errorf("the follower logged %+v, want still 3 lines", logged(follower))
	}
}

func TestWriteLogOmitsRenewals(t *testing.T) {
	t.Parallel()
	ctx, file := natstest.Context(t), filepath.Join(t.TempDir(), "writes.log")
	config := clustertest.SingleWithHTTP(t)
	config.WriteLog = file
	n := clustertest.StartReady(t, config)
	conn := natstest.Connect(t, n.NATSURL())
	for _, subject := range []string{"kv.put.held", "kv.renew.held"} {
		reply, err := conn.RequestMsgWithContext(ctx, &natsgo.Msg{Subject: subject, Header: natsgo.Header{protocol.HeaderTTL: {"1h"}}})
		if err != nil || reply.Header.Get("Nats-Service-Error") != "" {
			t.Fatalf("%s: %v, %v", subject, reply, err)
		}
	}
	resp, err := http.Post(n.HTTPURL()+"/v1/batch", "application/json", strings.NewReader(`[{"op":"renew","key":"held","ttl":"1h"},{"op":"put","key":"last","value":""}]`))
	if err != nil || resp.StatusCode != http.StatusOK {
		t.Fatalf("batch: %v, %v", resp, err)
	}
	resp.Body.Close()
	var logged string
	wait.Eventually(t, "both puts are logged", func() bool {
		text, _ := os.ReadFile(file)
		logged = string(text)
		return strings.Count(logged, `"op":"put"`) == 2
	})
	if strings.Contains(logged, "renew") {
		t.Errorf("renewals are logged:\n%s", logged)
	}
}
