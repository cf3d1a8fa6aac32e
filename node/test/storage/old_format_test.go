package storage_test

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// inFormat4 makes a node lead in log format 4, as a node of 0.19 can.
func inFormat4(c *node.Config) {
	clustertest.Tuning(c).Formats = membership.Formats{Oldest: 4, Latest: 4}
}

// TestRaisedFormatLeavesHistoryOff: only a valid request turns history on. Neither the new format
// does, nor a restored backup with history.
func TestRaisedFormatLeavesHistoryOff(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := clustertest.StartSeed(t, inFormat4, clustertest.NoHistory)
	clustertest.Stop(t, n)
	n = clustertest.Restart(t, n, func(c *node.Config) { clustertest.Tuning(c).Formats = membership.Formats{} })
	clustertest.WaitReady(t, n)
	if s := n.Status(); s.Format < fsm.ResumeFormat || s.History.Enabled {
		t.Fatalf("after the upgrade, the format is %d and the history %+v", s.Format, s.History)
	}
	source := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	clustertest.Put(t, source, "k", "old")
	backup, _ := clustertest.BackupOf(t, source)
	clustertest.RestoreInto(t, n, backup)

	set := func(body string, status int, text string) {
		t.Helper()
		if got := clustertest.Do(t, "PUT", n.HTTPURL()+"/v1/retention", body); got.Code != status || !strings.Contains(got.Body, text) {
			t.Errorf("%s: got %d %s; want %d with %q", body, got.Code, got.Body, status, text)
		}
	}
	set(`{}`, 400, "field enabled")
	set(`{"on":true}`, 400, "parsed")
	set(`{"enabled":true,"versions":1}`, 400, "use 2 to 100")
	set(`{"enabled":true,"max_bytes":-1}`, 400, "positive")
	set(`{"enabled":true,"max_bytes":9000000000000000}`, 400, "half of the quota")
	set(`{"enabled":false,"versions":3}`, 400, "only while")
	c := clustertest.NewClient(t, n.NATSURL())
	if _, err := c.History(ctx, "k"); !errors.Is(err, nats.ErrGone) || !strings.Contains(err.Error(), "retention on") {
		t.Errorf("History while it is off = %v, want ErrGone with advice to turn it on", err)
	}

	set(`{"enabled":true,"max_bytes":100000}`, 200, `"versions":10,"max_bytes":100000`)
	clustertest.Put(t, n, "k", "new")
	if versions, err := c.History(ctx, "k"); len(versions) != 2 {
		t.Errorf("History = %v, %v; want two versions", versions, err)
	}
	set(`{"enabled":true,"versions":3}`, 200, `"versions":3,"max_bytes":100000`)
	set(`{"enabled":false}`, 200, `"bytes":0`)
	if _, err := c.Delete(ctx, "k", nats.Purge()); err != nil {
		t.Errorf("a purge without history: %v", err)
	}
}

// TestRequestForANewerFormatGets501: the leader's rejection also reaches a follower's clients.
func TestRequestForANewerFormatGets501(t *testing.T) {
	t.Parallel()
	_, others := clustertest.Split(t, clustertest.StartCluster(t, 2, inFormat4, clustertest.WithHTTP))
	var operations []nats.Operation
	var body []string
	for i := range fsm.MaxBatch + 1 {
		operations = append(operations, nats.Operation{Key: fmt.Sprint("k", i)})
		body = append(body, fmt.Sprintf(`{"op":"put","key":"k%d","value":"v"}`, i))
	}
	_, err := clustertest.NewClient(t, others[0].NATSURL()).Batch(wait.Bounded(t), operations)
	clustertest.WantCode(t, "a large batch in format 4", err, nats.CodeOldMember)
	got := clustertest.Do(t, "POST", others[0].HTTPURL()+"/v1/batch", "["+strings.Join(body, ",")+"]", "Content-Type", "application/json")
	if got.Code != http.StatusNotImplemented || !strings.Contains(got.Body, "old_member") {
		t.Errorf("over HTTP: got %d %s; want 501 with old_member", got.Code, got.Body)
	}
}
