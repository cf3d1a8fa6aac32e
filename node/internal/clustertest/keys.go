package clustertest

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
)

// FilterOf parses a pattern.
func FilterOf(t *testing.T, pattern string) fanout.Filter {
	t.Helper()
	f, err := fanout.PatternFilter(pattern)
	if err != nil {
		t.Fatal(err)
	}
	return f
}

// Put writes a key in-process, and returns the revision.
func Put(t *testing.T, n *node.Node, key, value string) uint64 {
	t.Helper()
	revision, err := n.Put(wait.Bounded(t), key, []byte(value))
	if err != nil {
		t.Fatalf("put %q: %v", key, err)
	}
	return revision
}

// PutAtLeader is Put for clusters whose election timeout is so short that the leader may change at
// any time on a busy host.
func PutAtLeader(t *testing.T, nodes []*node.Node, key, value string) (revision uint64) {
	t.Helper()
	wait.Eventually(t, "a leader accepts "+key, func() bool {
		var err error
		revision, err = AwaitLeader(t, nodes).Put(wait.Bounded(t), key, []byte(value))
		if err != nil && !errors.Is(err, node.ErrNotLeader) && !errors.Is(err, node.ErrUnknownOutcome) {
			t.Fatalf("put %q: %v", key, err)
		}
		return err == nil
	})
	return revision
}

// WantValue checks the value and revision of a key with a linearizable read.
func WantValue(t *testing.T, n *node.Node, key, value string, revision uint64) {
	t.Helper()
	e, err := n.Get(wait.Bounded(t), key)
	if err != nil || string(e.Value) != value || e.Revision != revision {
		t.Fatalf("get %q: %q at %d, %v; want %q at %d", key, e.Value, e.Revision, err, value, revision)
	}
}

// Watch starts an in-process watcher that stops when the test ends.
func Watch(t *testing.T, n *node.Node, pattern string, opts ...fanout.WatchOption) *fanout.Watcher {
	t.Helper()
	w, err := n.Watch(context.Background(), pattern, opts...)
	if err != nil {
		t.Fatalf("watch %s: %v", pattern, err)
	}
	t.Cleanup(w.Stop)
	return w
}

// Next returns the next event of a watcher.
func Next(t *testing.T, w *fanout.Watcher) *fanout.Event {
	t.Helper()
	e, err := w.Next(wait.Bounded(t))
	if err != nil {
		t.Fatalf("no event: %v", err)
	}
	return e
}

// WantEntry checks the value of a key in this node's own state, with a stale read.
func WantEntry(t *testing.T, n *node.Node, key, value string) {
	t.Helper()
	if e, err := n.Get(wait.Bounded(t), key, node.Stale(0)); err != nil || string(e.Value) != value {
		t.Errorf("%s returns %q for %s, %v; want %q", n.ID(), e.Value, key, err, value)
	}
}

// KeysOf returns the keys and values of a node that match a pattern.
func KeysOf(t *testing.T, n *node.Node, pattern string) map[string]string {
	t.Helper()
	l, err := n.List(wait.Bounded(t), pattern)
	if err != nil {
		t.Fatal(err)
	}
	all := make(map[string]string)
	for e := range l.Entries() {
		all[e.Key] = string(e.Value)
	}
	return all
}

// PutLarge writes 4 MB, and returns the revisions by key.
func PutLarge(t *testing.T, n *node.Node) map[string]uint64 {
	t.Helper()
	revisions := make(map[string]uint64)
	for i := range 20 {
		key := fmt.Sprint("k", i)
		revisions[key] = Put(t, n, key, Large)
	}
	return revisions
}

// WantLarge checks that a node has everything that PutLarge wrote.
func WantLarge(t *testing.T, n *node.Node, revisions map[string]uint64) {
	t.Helper()
	for key, revision := range revisions {
		if e, err := n.Get(wait.Bounded(t), key); err != nil || string(e.Value) != Large || e.Revision != revision {
			t.Fatalf("get %s: %d bytes at %d, %v; want %d at %d", key, len(e.Value), e.Revision, err, len(Large), revision)
		}
	}
}

const MiB = 1 << 20

var Large = strings.Repeat("v", 200_000)
