package embedded_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestCloseKeepsAcknowledgedChanges uses so many watchers that the dispatcher is behind the writes.
func TestCloseKeepsAcknowledgedChanges(t *testing.T) {
	t.Parallel()
	wait.InTime(t, "Close", time.Second, func() (time.Duration, error) { // it drains for a second
		n := nodetest.Start(t, off, func(c *node.Config) { c.InMemory, c.DataDir = true, "" })
		ctx, watchers := wait.Bounded(t), make([]*fanout.Watcher, 20_000)
		for i := range watchers {
			var err error
			if watchers[i], err = n.Watch(ctx, "app.>"); err != nil {
				t.Fatal(err)
			}
		}
		var last uint64
		for range 20 {
			last = clustertest.Put(t, n, "app.a", "1")
		}
		began := time.Now()
		if err := n.Close(); err != nil {
			t.Fatal(err)
		}
		took := time.Since(began)
		for _, w := range watchers {
			var seen uint64
			for e := range w.Events() {
				seen = e.Revision
			}
			if seen != last {
				return took, fmt.Errorf("a watcher's events end at revision %d; want %d", seen, last)
			}
		}
		return took, nil
	})
}

// watchCurrent returns a watcher of the key app.a, once n has a leader and is not stale.
func watchCurrent(t *testing.T, n *node.Node) *fanout.Watcher {
	t.Helper()
	w := clustertest.Watch(t, n, "app.a")
	wait.Eventually(t, n.ID()+" is current", func() bool { return n.Leader() != "" && w.Stale() == nil })
	return w
}

func mayBeMissing(err error) bool {
	return errors.Is(err, fanout.ErrClosed) && strings.Contains(err.Error(), "changes may be missing")
}

// caughtUp reads the watcher of a closed node, and returns an error if that node ran out of time,
// as it may on a busy host. A loss that the watcher does not report fails the test.
func caughtUp(t *testing.T, w *fanout.Watcher, last uint64) error {
	t.Helper()
	var seen uint64
	for e := range w.Events() {
		seen = e.Revision
	}
	if mayBeMissing(w.Err()) {
		return w.Err()
	}
	if seen != last || w.Err() != fanout.ErrClosed {
		t.Fatalf("the events end at revision %d with %q; want %d with ErrClosed itself", seen, w.Err(), last)
	}
	return nil
}

func closeTogether(t *testing.T, nodes ...*node.Node) {
	var wg sync.WaitGroup
	for _, n := range nodes {
		wg.Go(func() {
			if err := n.Close(); err != nil {
				t.Errorf("close %s: %v", n.ID(), err)
			}
		})
	}
	wg.Wait()
}

// catchUpStep is what one step may take of the second in which a closing follower must catch up.
// With an election, there are about twenty round trips and disk writes, and a busy host delays each
// of them.
const catchUpStep = time.Second / 20

// TestFollowerCatchesUpBeforeItCloses: the leader acknowledges a write before its followers have
// applied it. A concurrent second Close does not interrupt the first.
func TestFollowerCatchesUpBeforeItCloses(t *testing.T) {
	t.Parallel()
	wait.Unpaused(t, catchUpStep, func() error {
		leader, followers := clustertest.Split(t, clustertest.StartCluster(t, 3))
		n := followers[0]
		for range 5 {
			w := watchCurrent(t, n)
			var last uint64
			for range 5 {
				last = clustertest.Put(t, leader, "app.a", "1")
			}
			closeTogether(t, n, n)
			if err := caughtUp(t, w, last); err != nil {
				return err
			}
			n = clustertest.Restart(t, n)
		}
		return nil
	})
}

// TestClosingFollowerCatchesUpWithTheNextLeader: it cannot reach the leader, which closes at the
// same time.
func TestClosingFollowerCatchesUpWithTheNextLeader(t *testing.T) {
	t.Parallel()
	wait.Unpaused(t, catchUpStep, func() error {
		network := clustertest.StartTransparentNetwork(t, 3, clustertest.KeepDeadLeader)
		leader, followers := clustertest.Split(t, network.Nodes)
		w := watchCurrent(t, followers[0])
		network.RaftPath(leader, followers[0]).Each((*faultnet.Link).Refuse)
		last := clustertest.Put(t, leader, "app.a", "1")
		closeTogether(t, leader, followers[0])
		return caughtUp(t, w, last)
	})
}

// TestNodesCloseTogether: no watcher loses an acknowledged change without notice, and the leader's
// has nothing to report.
func TestNodesCloseTogether(t *testing.T) {
	t.Parallel()
	for range 3 {
		nodes := clustertest.StartCluster(t, 3, off)
		leader, followers := clustertest.Split(t, nodes)
		own, first, second := watchCurrent(t, leader), watchCurrent(t, followers[0]), watchCurrent(t, followers[1])
		var last uint64
		for range 5 {
			last = clustertest.Put(t, leader, "app.a", "1")
		}
		closeTogether(t, nodes...)
		if err := caughtUp(t, own, last); err != nil {
			t.Errorf("the leader's watcher ended with %q; want ErrClosed itself", err)
		}
		t.Log("the followers' watchers report:", caughtUp(t, first, last), caughtUp(t, second, last))
	}
}

// TestFollowerThatCannotCatchUpSaysSo covers a watcher, a mirror and settings.
func TestFollowerThatCannotCatchUpSaysSo(t *testing.T) {
	t.Parallel()
	for name, awaitStale := range map[string]bool{"just partitioned": false, "already stale": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			network := clustertest.StartTransparentNetwork(t, 3)
			_, followers := clustertest.Split(t, network.Nodes)
			n, ctx := followers[0], wait.Bounded(t)
			w := watchCurrent(t, n)
			mirror, err := n.Mirror(ctx, "app.>")
			if err != nil {
				t.Fatal(err)
			}
			defer mirror.Close()
			settings, err := nats.OpenSettings(ctx, n, "app", struct{ A int }{}, nil, nats.MirrorOptions{})
			if err != nil {
				t.Fatal(err)
			}
			defer settings.Close()
			network.Apart(n).Each((*faultnet.Link).Refuse)
			if awaitStale {
				wait.Eventually(t, "the watcher is stale", func() bool { return w.Stale() != nil })
			}
			clustertest.Stop(t, n)
			for range mirror.Changes(ctx) {
			}
			for range settings.Changes(ctx) {
			}
			for what, err := range map[string]error{"watcher": w.Err(), "mirror": mirror.Err(), "settings": settings.Stale()} {
				if !mayBeMissing(err) || errors.Is(err, fanout.ErrLagged) {
					t.Errorf("the %s ended with %q; want ErrClosed saying that changes may be missing, without ErrLagged", what, err)
				}
			}
		})
	}
}
