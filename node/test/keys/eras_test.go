package keys_test

import (
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// attempt sends one attempt of a put of the key k, and returns the response with its reading.
func attempt(t *testing.T, n *node.Node, id string, w protocol.Window) (clustertest.Response, protocol.Reading) {
	t.Helper()
	r := clustertest.Do(t, "PUT", n.HTTPURL()+"/v1/kv/k", id, "Idempotency-Key", id, protocol.HeaderWindow, w.String())
	reading, _ := protocol.ParseReading(r.Head.Get(protocol.HeaderClock))
	return r, reading
}

// TestWindowHoldsOnlyInItsEra: a new leader rejects an earlier deadline, but still knows whether the
// write has taken effect. After a restore, nobody does. The attempts go through a follower.
func TestWindowHoldsOnlyInItsEra(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP)
	leader, others := clustertest.Split(t, nodes)
	want := func(what, id string, w protocol.Window, status int, forgotten bool) protocol.Reading {
		t.Helper()
		r, reading := attempt(t, others[1], id, w)
		if r.Code != status || (r.Head.Get(protocol.HeaderForgotten) != "") != forgotten || reading.Era == "" {
			t.Fatalf("%s: %d %v %s; want %d with a reading, and forgotten: %v", what, r.Code, r.Head, r.Body, status, forgotten)
		}
		return reading
	}
	window := func(first, now protocol.Reading) protocol.Window {
		now.Time += time.Hour
		return protocol.Window{Until: now, First: first}
	}
	const late = http.StatusPreconditionRequired

	first := want("without a reading", "applied", protocol.Window{Ask: true}, late, false)
	want("in time", "applied", window(first, first), http.StatusOK, false)
	backup, _ := clustertest.BackupOf(t, leader)

	if err := leader.Transfer(wait.Bounded(t), others[0].ID()); err != nil {
		t.Fatal(err)
	}
	leader = clustertest.AwaitLeader(t, others[:1])
	wait.Eventually(t, "the follower knows the new leader", func() bool { return others[1].Leader() == leader.ID() })
	second := want("after a failover", "delayed", window(first, first), late, false)
	want("with a new deadline", "delayed", window(first, second), http.StatusOK, false)
	want("a known request", "applied", window(first, first), http.StatusOK, false)
	clustertest.WantEntry(t, leader, "k", "delayed")

	clustertest.RestoreInto(t, leader, backup)
	third := want("after a restore", "delayed", window(second, second), late, true)
	want("with a new deadline", "delayed", window(second, third), late, true)
	clustertest.WantEntry(t, leader, "k", "applied")
	want("starting over", "delayed", window(third, third), http.StatusOK, false)
}

func TestKeepTTLAndUnchangedInProcess(t *testing.T) {
	t.Parallel()
	n, ctx := clustertest.StartReady(t, clustertest.SingleInMemory(t)), wait.Bounded(t)
	listed := clustertest.Put(t, n, "app.color", "blue")
	if _, err := n.Put(ctx, "app.lease", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	before, _ := n.Get(ctx, "app.lease")
	ops := []node.Op{node.OpUnchanged("app.", listed), node.OpPut("app.lease", nil, node.KeepTTL()), node.OpPut("app.new", nil, node.KeepTTL(), node.IfRevision(0))}
	if _, err := n.Batch(ctx, ops); err != nil {
		t.Fatal(err)
	}
	for key, want := range map[string]time.Duration{"app.lease": before.Expires, "app.new": 0} {
		if e, err := n.Get(ctx, key); err != nil || e.Expires != want {
			t.Errorf("%s expires at %v (%v), want %v", key, e.Expires, err, want)
		}
	}
	if _, err := n.Batch(ctx, ops[:2]); !errors.Is(err, fsm.ErrConflict) {
		t.Errorf("after a permanent key was created, the batch returned %v, want ErrConflict", err)
	}
}
