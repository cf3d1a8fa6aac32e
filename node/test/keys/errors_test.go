package keys_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestNodeAndClientShareErrors: applications check the outcome of a request with the same errors
// for a Node and for a client.
func TestNodeAndClientShareErrors(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx := wait.Bounded(t)
	at := clustertest.Put(t, n, "there", "1")
	for name, ask := range map[string]func() error{
		"node: get":          func() error { _, err := n.Get(ctx, "none"); return err },
		"node: delete":       func() error { _, err := n.Delete(ctx, "none"); return err },
		"client: get":        func() error { _, err := c.Get(ctx, "none"); return err },
		"client: delete":     func() error { _, err := c.Delete(ctx, "none"); return err },
		"client, stale read": func() error { _, err := c.Get(ctx, "none", nats.StaleRead(0)); return err },
	} {
		if err := ask(); !errors.Is(err, nats.ErrNotFound) || errors.Is(err, nats.ErrConflict) {
			t.Errorf("%s: %v; want ErrNotFound", name, err)
		}
	}
	for name, set := range map[string]func() error{
		"node":   func() error { _, err := n.CompareAndSet(ctx, "there", at+1, nil); return err },
		"client": func() error { _, err := c.CompareAndSet(ctx, "there", at+1, nil); return err },
	} {
		if err := set(); !errors.Is(err, nats.ErrConflict) || errors.Is(err, nats.ErrNotFound) {
			t.Errorf("%s: %v; want ErrConflict", name, err)
		}
	}
	for err, want := range map[error]error{
		fsm.ErrGone:                             nats.ErrGone,
		&nats.Error{Code: nats.CodeGone}:        nats.ErrGone,
		node.ErrUnknownOutcome:                  nats.ErrUnknownOutcome,
		&nats.Error{Code: nats.CodeUnknown}:     nats.ErrUnknownOutcome,
		node.ErrNotLeader:                       nats.ErrUnavailable,
		node.ErrNoLeader:                        nats.ErrUnavailable,
		&nats.Error{Code: nats.CodeUnavailable}: nats.ErrUnavailable,
	} {
		if !errors.Is(err, want) {
			t.Errorf("%v does not match %v", err, want)
		}
	}
	if err := errors.New("another"); errors.Is(&nats.Error{Code: nats.CodeBadRequest}, err) {
		t.Error("CodeBadRequest matches an unrelated error")
	}
}

// TestClientOfFollower: an application can write through any node's client, including a follower's.
func TestClientOfFollower(t *testing.T) {
	t.Parallel()
	nodes := clustertest.TryStartCluster(t, 3)
	leader := clustertest.AwaitLeader(t, nodes)
	for _, n := range nodes {
		if n == leader {
			continue
		}
		c, err := n.Client()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		revision, err := c.Put(wait.Bounded(t), "k", []byte(n.ID()))
		if err != nil {
			t.Fatalf("through %s: %v", n.ID(), err)
		}
		clustertest.WantValue(t, leader, "k", n.ID(), revision)
	}
}

// TestClientWithExternalNATS: with external NATS, Client returns an error that says what to do.
func TestClientWithExternalNATS(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	config := clustertest.SingleInMemory(t)
	config.NATS, config.NATSURL = "", broker.ClientURL()
	if _, err := clustertest.Start(t, config).Client(); !errors.Is(err, node.ErrConfig) {
		t.Errorf("Client = %v, want ErrConfig", err)
	}
}

// TestClientFailsAfterNodeCloses: once the node has closed, its client fails immediately, and so do
// its watches.
func TestClientFailsAfterNodeCloses(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	w, err := c.Watch(wait.Bounded(t), "k", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, n)
	if _, err := c.Put(wait.Bounded(t), "k", nil); !errors.Is(err, natsgo.ErrConnectionClosed) {
		t.Errorf("a write: %v", err)
	}
	for err == nil {
		_, err = w.Next(wait.Bounded(t))
	}
	if !errors.Is(err, natsgo.ErrConnectionClosed) {
		t.Errorf("the watch ended with %v, want ErrConnectionClosed", err)
	}
}

// TestNilContext: each method rejects a nil context with an error that says so.
func TestNilContext(t *testing.T) {
	n := clustertest.StartReady(t, clustertest.Single(t))
	var none context.Context
	for name, call := range map[string]func() error{
		"Start":        func() error { _, err := node.Start(none, clustertest.Single(t)); return err },
		"WaitReady":    func() error { return n.WaitReady(none) },
		"Put":          func() error { _, err := n.Put(none, "k", nil); return err },
		"Batch":        func() error { _, err := n.Batch(none, []node.Op{node.OpDelete("k")}); return err },
		"Get":          func() error { _, err := n.Get(none, "k"); return err },
		"stale Get":    func() error { _, err := n.Get(none, "k", node.Stale(0)); return err },
		"List":         func() error { _, err := n.List(none, ">"); return err },
		"Since":        func() error { _, err := n.Since(none, ">", 0); return err },
		"Backup":       func() error { _, err := n.Backup(none, io.Discard); return err },
		"stale Backup": func() error { _, err := n.Backup(none, io.Discard, node.Stale(0)); return err },
		"Restore":      func() error { _, err := n.Restore(none, strings.NewReader("")); return err },
		"Watch":        func() error { _, err := n.Watch(none, ">"); return err },
		"WatchKey":     func() error { _, err := n.WatchKey(none, "k", fanout.WithInitial()); return err },
		"AddNonvoter":  func() error { return n.AddNonvoter(none, "b", "127.0.0.1:1") },
		"AddVoter":     func() error { return n.AddVoter(none, "b", "127.0.0.1:1") },
		"Promote":      func() error { return n.Promote(none, "b") },
		"Demote":       func() error { return n.Demote(none, "b") },
		"Remove":       func() error { return n.Remove(none, "b") },
		"Transfer":     func() error { return n.Transfer(none, "") },
		"Leave":        func() error { return n.Leave(none) },
	} {
		if err := call(); !errors.Is(err, fanout.ErrBadOption) || !strings.Contains(err.Error(), "context is nil") {
			t.Errorf("%s: %v", name, err)
		}
	}
	for m := range n.WatchMembers(none) {
		if len(m.Members) != 1 {
			t.Errorf("members = %+v, want one", m)
		}
		break
	}
}

// TestNilOptions: nil options are ignored. Close works on the nil Node that a failed Start returns.
func TestNilOptions(t *testing.T) {
	n := clustertest.StartReady(t, clustertest.Single(t))
	ctx := wait.Bounded(t)
	if _, err := n.Put(ctx, "k", []byte("v"), nil, node.IfRevision(0)); err != nil {
		t.Error(err)
	}
	if e, err := n.Get(ctx, "k", nil); err != nil || string(e.Value) != "v" {
		t.Errorf("k = %q, %v; want v", e.Value, err)
	}
	none, err := node.Start(ctx, node.Config{ID: "two words"})
	if err == nil || none.Close() != nil {
		t.Errorf("start with a bad ID = %v, want an error and a node that is safe to close", err)
	}
}
