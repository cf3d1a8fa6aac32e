package failover_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestQuorumLossAndRecovery stops two of three nodes, leaving either the leader or a follower.
// Writes fail within their deadlines and report that there is no leader. Stale reads still work
// through the Go API and over NATS, watchers stay open, and NATS clients reconnect at most once.
// When the other nodes return, writes succeed, watchers receive them, and no acknowledged write is
// lost.
func TestQuorumLossAndRecovery(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, who := range []string{"the leader is left", "a follower is left"} {
		cases.Run(t, who, func(t *testing.T) {
			nodes := clustertest.StartCluster(t, 3, clustertest.ShortElectionTimeout)
			left, others := clustertest.Split(t, nodes)
			acknowledged := make(map[string]uint64)
			for i := range 50 {
				key := fmt.Sprint("k", i)
				acknowledged[key] = clustertest.Put(t, left, key, key)
			}
			last := acknowledged["k49"]
			if who == "a follower is left" {
				left, others[0] = others[0], left
			}
			if _, err := left.Get(wait.Bounded(t), "k49", node.Stale(last)); err != nil {
				t.Fatal(err)
			}
			w := clustertest.Watch(t, left, ">", fanout.WithBuffer(fanout.MaxBuffer))
			conn := clustertest.Connect(t, left.NATSURL())
			for _, n := range others {
				clustertest.Stop(t, n)
			}

			wait.Eventually(t, "writes fail because there is no leader", func() bool {
				err := putWithDeadline(t, left)
				if err == nil {
					t.Fatal("a write without quorum was acknowledged")
				}
				return errors.Is(err, node.ErrNoLeader)
			})
			wait.Eventually(t, "requests report that there is no leader", func() bool {
				_, err := conn.Request("kv.put.hasty", nil, time.Second)
				return errors.Is(err, natsgo.ErrNoResponders)
			})
			if e, err := left.Get(wait.Bounded(t), "k49", node.Stale(last)); err != nil || e.Revision != last {
				t.Errorf("a stale read: revision %d, %v; want %d", e.Revision, err, last)
			}
			// The NATS server may not have noticed yet that the others are stopped.
			wait.Eventually(t, "stale reads over NATS", func() bool {
				reply, err := conn.Request("kv.stale.get.k49", nil, time.Second)
				return err == nil && string(reply.Data) == "k49"
			})
			if e, ok := w.TryNext(); ok || w.Err() != nil {
				t.Errorf("the watcher received %+v, %v; want no event and no error", e, w.Err())
			}

			for _, n := range others {
				c := clustertest.ConfigOf(n)
				wait.Eventually(t, "the ports of "+c.ID+" are free", func() bool {
					again, err := node.Start(wait.Bounded(t), c)
					if errors.Is(err, node.ErrListen) {
						return false
					}
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { clustertest.Stop(t, again) })
					nodes = append(nodes, again)
					return true
				})
			}
			var revision uint64
			wait.Eventually(t, "writes succeed again", func() bool {
				reply, err := conn.Request("kv.put.after", []byte("x"), time.Second)
				if err == nil {
					revision, err = clustertest.RevisionOf(reply)
				}
				return err == nil
			})
			for e := clustertest.Next(t, w); e.Key != "after"; e = clustertest.Next(t, w) {
				if e.Control() || e.Key != "hasty" {
					t.Fatalf("the watcher received %+v; want only in-flight and later writes", e)
				}
			}
			// An isolated node disconnects its clients once. After they reconnect, it must keep
			// them.
			if n := conn.Stats().Reconnects; n > 1 {
				t.Errorf("a NATS client of the last node was disconnected %d times, want at most once", n)
			}
			for key, at := range acknowledged {
				for _, n := range append(nodes[3:], left) {
					e, err := n.Get(wait.Bounded(t), key, node.Stale(revision))
					if err != nil || e.Revision != at || string(e.Value) != key {
						t.Fatalf("the acknowledged write of %s at %d is lost on %s: %q at %d, %v", key, at, n.ID(), e.Value, e.Revision, err)
					}
				}
			}
		})
	}
}

// putWithDeadline writes with a short deadline. Without a leader, that deadline must be what ends
// the write.
func putWithDeadline(t *testing.T, n *node.Node) error {
	t.Helper()
	late := errors.New("the caller's deadline")
	ctx, cancel := context.WithTimeoutCause(t.Context(), 300*time.Millisecond, late)
	defer cancel()
	err := wait.Within(t, "a write with a deadline", func() error {
		_, err := n.Put(ctx, "hasty", nil)
		return err
	})
	if errors.Is(err, node.ErrNoLeader) && !errors.Is(err, late) {
		t.Errorf("a write without a leader: %v; want it to fail at its deadline", err)
	}
	return err
}

// TestLeaderWithoutQuorumRejectsWrites: a leader that has lost its quorum rejects writes instead of
// hanging, and can be closed.
func TestLeaderWithoutQuorumRejectsWrites(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.ShortElectionTimeout)
	leader, others := clustertest.Split(t, nodes)
	revision := clustertest.Put(t, leader, "k", "v")
	for _, n := range others {
		clustertest.Stop(t, n)
	}
	results := make(chan error, 2)
	go func() {
		_, err := leader.Put(context.Background(), "k", []byte("lost?"))
		results <- err
	}()
	err := wait.Within(t, "a put without quorum", func() error { return <-results })
	if !errors.Is(err, node.ErrUnknownOutcome) && !errors.Is(err, node.ErrNotLeader) {
		t.Fatalf("put without quorum: %v; want %v or %v", err, node.ErrUnknownOutcome, node.ErrNotLeader)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if e, err := leader.Get(ctx, "k"); err == nil {
		t.Fatalf("get without quorum returned %+v, want an error: revision %d could be outdated", e, revision)
	}
	clustertest.Stop(t, leader)
}
