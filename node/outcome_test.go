package node

import (
	"errors"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats"
)

// TestOutcomes: programs can check the outcome of a request with the same errors, for a Node and for a
// client of the cluster.
func TestOutcomes(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	ctx := bounded(t)
	at := put(t, n, "there", "1")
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
		ErrUnknownOutcome:                       nats.ErrUnknownOutcome,
		&nats.Error{Code: nats.CodeUnknown}:     nats.ErrUnknownOutcome,
		ErrNotLeader:                            nats.ErrUnavailable,
		ErrNoLeader:                             nats.ErrUnavailable,
		&nats.Error{Code: nats.CodeUnavailable}: nats.ErrUnavailable,
	} {
		if !errors.Is(err, want) {
			t.Errorf("%v is not %v", err, want)
		}
	}
	if err := errors.New("another"); errors.Is(&nats.Error{Code: nats.CodeBadRequest}, err) {
		t.Error("a bad request is any error")
	}
}

// TestClientOfFollower: a program can write through the client of any node, also of a follower.
func TestClientOfFollower(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, 3)
	leader := leaderAmong(t, nodes)
	for _, n := range nodes {
		if n == leader {
			continue
		}
		c, err := n.Client()
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		revision, err := c.Put(bounded(t), "k", []byte(n.ID()))
		if err != nil {
			t.Fatalf("through %s: %v", n.ID(), err)
		}
		wantValue(t, leader, "k", n.ID(), revision)
	}
}

// TestClientWithoutBroker: with an external broker, Client returns an error that says what to do.
func TestClientWithoutBroker(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	config := inMemoryAlone(t)
	config.NATS, config.NATSURL = "", broker.ClientURL()
	if _, err := start(t, config).Client(); !errors.Is(err, ErrConfig) {
		t.Errorf("the error is %v", err)
	}
}

// TestClientAfterItsNode: when the node has closed, its client fails at once, and so do its watches.
func TestClientAfterItsNode(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	c, err := n.Client()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	w, err := c.Watch(bounded(t), "k", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	stop(t, n)
	if _, err := c.Put(bounded(t), "k", nil); !errors.Is(err, natsgo.ErrConnectionClosed) {
		t.Errorf("a write: %v", err)
	}
	for err == nil {
		_, err = w.Next(bounded(t))
	}
	if !errors.Is(err, natsgo.ErrConnectionClosed) {
		t.Errorf("the watch has ended with %v", err)
	}
}
