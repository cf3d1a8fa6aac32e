package raftwatch

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// awaitReplay calls AwaitReplay, which has to return before the test's context ends.
func (n *node) awaitReplay() {
	n.cluster.t.Helper()
	if err := n.machine.AwaitReplay(n.cluster.ctx, n.raft.Load().Raft, n.store); err != nil {
		n.cluster.t.Fatal(err)
	}
}

// TestAwaitReplay: nodes are restarted. Watchers that start after AwaitReplay receive the next
// change, and no earlier one.
func TestAwaitReplay(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ inSnapshot, inLog []string }{
		"log":              {nil, []string{"a=1", "b=1", "a=2"}},
		"snapshot":         {[]string{"a=1", "b=1", "a=2"}, nil},
		"snapshot and log": {[]string{"a=1", "b=1"}, []string{"a=2"}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3)
			if test.inSnapshot != nil {
				c.applyOnAll(test.inSnapshot...)
				for _, n := range c.nodes {
					if err := n.raft.Load().Snapshot().Error(); err != nil {
						t.Fatal(err)
					}
				}
			}
			if test.inLog != nil {
				c.applyOnAll(test.inLog...)
			}
			follower := c.nodes[0]
			if follower.leads() {
				follower = c.nodes[1]
			}
			c.restartAndWatch("[a=2 b=1]", "a=3", follower)
			c.restartAndWatch("[a=3 b=1]", "a=4", c.nodes...)
		})
	}
}

// restartAndWatch restarts nodes at the same time. Then it applies an entry, and checks that
// watchers have the state before, and receive this change first.
func (c *cluster) restartAndWatch(state, entry string, nodes ...*node) {
	c.t.Helper()
	for _, n := range nodes {
		n.stop()
	}
	for _, n := range nodes {
		n.start()
	}
	type watchers struct{ plain, initial *fanout.Watcher }
	all := make(map[*node]watchers)
	for _, n := range nodes {
		n.awaitReplay()
		all[n] = watchers{watch(c.t, n.machine), watch(c.t, n.machine, fanout.WithInitial())}
	}
	last := c.applyOnAll(entry)
	for n, w := range all {
		var initial []string
		for e := range w.initial.Events() {
			if e.Op == fanout.Progress {
				break
			}
			initial = append(initial, wordOf(e))
		}
		if fmt.Sprint(initial) != state {
			c.t.Errorf("%s: a watcher begins with %v, want %s", n.id, initial, state)
		}
		for _, w := range []*fanout.Watcher{w.plain, w.initial} {
			if e, err := w.Next(c.ctx); err != nil || e.Revision != last {
				c.t.Errorf("%s: the first change is %v, %v; want the one at %d", n.id, e, err, last)
			}
		}
	}
}

// TestAwaitReplayOfReplacedEntries: a node that was the leader has entries that were not committed.
// AwaitReplay does not wait for them, although the new log is shorter.
func TestAwaitReplayOfReplacedEntries(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	old := c.makeFirstLeader()
	c.start()
	last := c.applyOnAll("a=1")
	old.isolate()
	for range 10 {
		old.raft.Load().Apply([]byte("a=2"), 0) // never answered
	}
	wait.Eventually(t, "the entries are in the log", func() bool { return old.raft.Load().LastIndex() >= last+10 })
	old.stop()
	for _, n := range c.nodes[1:] { // they wait a minute before an election
		n.stop()
		n.changed = func(*raft.Config) {}
	}
	for _, n := range c.nodes[1:] {
		n.start()
	}
	c.leader(c.nodes[1:]...)
	old.changed = c.nodes[1].changed
	old.start()
	old.awaitReplay()
	w := watch(t, old.machine)
	last = c.apply("a=3")
	if e, err := w.Next(c.ctx); err != nil || e.Revision != last {
		t.Errorf("the first event is %v, %v; want the change at %d", e, err, last)
	}
}

// TestAwaitReplayEnds: without a leader AwaitReplay returns when its context ends, or when Raft is
// shut down. It refuses to wait for what cannot happen.
func TestAwaitReplayEnds(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2)
	c.applyOnAll("a=1")
	n := c.nodes[0]
	c.nodes[1].stop()
	n.stop()
	n.start()
	r := n.raft.Load()
	ctx, cancel := context.WithCancelCause(c.ctx)
	ended := make(chan error, 2)
	go func() { ended <- n.machine.AwaitReplay(ctx, r.Raft, n.store) }()
	cause := errors.New("enough")
	cancel(cause)
	if err := natstest.Receive(t, c.ctx, "AwaitReplay ends", ended); !errors.Is(err, cause) {
		t.Errorf("after its context has ended, AwaitReplay returns %v", err)
	}
	go func() { ended <- n.machine.AwaitReplay(c.ctx, r.Raft, n.store) }()
	if err := r.Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	if err := natstest.Receive(t, c.ctx, "AwaitReplay ends", ended); !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("after Raft was shut down, AwaitReplay returns %v", err)
	}
	if err := n.machine.AwaitReplay(c.ctx, r.Raft, nil); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("without a log store AwaitReplay returns %v", err)
	}
	other, _ := newMachine(t)
	if err := other.AwaitReplay(c.ctx, r.Raft, n.store); !errors.Is(err, fanout.ErrBadOption) {
		t.Errorf("if Raft has another state machine, AwaitReplay returns %v", err)
	}
}
