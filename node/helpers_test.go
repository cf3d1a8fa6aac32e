package node

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
)

// The unit tests in this package need at most one node, and cannot import package clustertest,
// which imports this one. Tests of a cluster are in node/test.

// single returns the configuration of a single node on free ports.
func single(t *testing.T) Config {
	c := Config{DataDir: t.TempDir(), NATS: "127.0.0.1:0", HTTP: Off, Logger: wait.Logger(t)}
	c.tuning.Listen = time.Millisecond
	return c
}

func singleInMemory(t *testing.T) Config {
	c := single(t)
	c.DataDir, c.InMemory = "", true
	return c
}

// lead starts a single node and waits until it is the leader.
func lead(t *testing.T, c Config) *Node {
	t.Helper()
	n, err := Start(wait.Bounded(t), c)
	if err != nil {
		t.Fatalf("start: %v", err)
	}
	t.Cleanup(func() { stop(t, n) })
	if err := n.WaitReady(wait.Bounded(t)); err != nil {
		t.Fatalf("not ready: %v", err)
	}
	return n
}

func stop(t *testing.T, n *Node) {
	t.Helper()
	if err := wait.Within(t, "Close", n.Close); err != nil {
		t.Errorf("close: %v", err)
	}
}

func put(t *testing.T, n *Node, key, value string) uint64 {
	t.Helper()
	revision, err := n.Put(wait.Bounded(t), key, []byte(value))
	if err != nil {
		t.Fatalf("put %q: %v", key, err)
	}
	return revision
}
