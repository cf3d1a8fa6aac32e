package embedded_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// initialFlag returns the first value of a watcher of the flag, and whether the watcher started out
// stale.
func initialFlag(t *testing.T, n *node.Node) (value string, stale bool) {
	t.Helper()
	w, err := n.Watch(wait.Bounded(t), flagKey, fanout.WithInitial())
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	stale = w.Stale() != nil
	return string(clustertest.Next(t, w).Value), stale
}

// wantNoInitialState checks that neither a watcher nor a mirror starts with the node's old state as
// current.
func wantNoInitialState(t *testing.T, n *node.Node) {
	t.Helper()
	for name, open := range map[string]func(context.Context) (interface{ Stale() error }, error){
		"Watch": func(ctx context.Context) (interface{ Stale() error }, error) {
			return n.Watch(ctx, flagKey, fanout.WithInitial())
		},
		"Mirror": func(ctx context.Context) (interface{ Stale() error }, error) {
			m, err := n.Mirror(ctx, flagKey)
			t.Cleanup(m.Close)
			return m, err
		},
	} {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond) // ends the wait
		switch opened, err := open(ctx); {
		case err == nil && opened.Stale() == nil:
			t.Errorf("%s started with the old state, and is not stale", name)
		case err != nil && !errors.Is(err, node.ErrBehind) && !errors.Is(err, context.DeadlineExceeded):
			t.Errorf("%s: %v; want ErrBehind", name, err)
		}
		cancel()
	}
}

// TestInitialStateIncludesMissedWrites: a restarted follower withholds its initial state until it
// has caught up.
func TestInitialStateIncludesMissedWrites(t *testing.T) {
	t.Parallel()
	c := startTrio(t)
	c.stopAtSnapshot(t)
	c.toFollower().Refuse()
	s := c.missed(t).restarted(t)
	awaitApplied(t, s.Node, 0)
	wantNoInitialState(t, s.Node)
	c.toFollower().Allow()
	if value, stale := initialFlag(t, s.Node); value != newFlag && !stale {
		t.Errorf("the watcher starts with %q, and is not stale; want %q", value, newFlag)
	}
}

// TestInitialStateOfLaggingFollower: a restarted follower that hears its leader, but cannot catch
// up, provides its state as stale.
func TestInitialStateOfLaggingFollower(t *testing.T) {
	t.Parallel()
	for name, restart := range map[string]func(trio, *testing.T) *node.Node{
		"hung disk": trio.restartWithHungDisk,
		"slow link": func(c trio, t *testing.T) *node.Node {
			c.toFollower().Slow(10_000, 0)
			return clustertest.Restart(t, c.follower)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startTrio(t)
			c.stopAtSnapshot(t)
			clustertest.Put(t, c.leader, "large", strings.Repeat(clustertest.Large, 4))
			c.missed(t)
			if value, stale := initialFlag(t, restart(c, t)); value != oldFlag || !stale {
				t.Errorf("the watcher starts with %q, and stale is %v; want %q and true", value, stale, oldFlag)
			}
		})
	}
}

// TestInitialStateWithHungDisk: a restarted follower has missed no write, but its disk hangs on one
// of Raft's own entries. It can neither catch up with the log nor become stale, and must still
// serve watchers and mirrors.
func TestInitialStateWithHungDisk(t *testing.T) {
	t.Parallel()
	for name, check := range map[string]func(*testing.T, *node.Node){
		"watcher": func(t *testing.T, n *node.Node) {
			if value, _ := initialFlag(t, n); value != oldFlag {
				t.Errorf("the watcher starts with %q; want %q", value, oldFlag)
			}
		},
		"mirror": func(t *testing.T, n *node.Node) {
			m, err := n.Mirror(wait.Bounded(t), flagKey)
			if err != nil {
				t.Fatal(err)
			}
			m.Close()
		},
		"HTTP": func(t *testing.T, n *node.Node) {
			clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?initial=true&match="+flagKey, "")
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startTrio(t, clustertest.WithHTTP)
			c.stopAtSnapshot(t)
			if err := wait.Within(t, "a barrier", clustertest.Inside(c.leader).Consensus.Barrier); err != nil {
				t.Fatal(err)
			}
			check(t, c.restartWithHungDisk(t))
		})
	}
}

// TestInitialStateAfterLeave: a node that had caught up before its removal does not make watchers
// wait until it is stale.
func TestInitialStateAfterLeave(t *testing.T) {
	t.Parallel()
	c := startTrio(t)
	follower := clustertest.Inside(c.follower)
	wait.Eventually(t, "the follower is current", func() bool { return !follower.Verdict().Stale && follower.Starting() == nil })
	if err := c.follower.Leave(wait.Bounded(t)); err != nil {
		t.Fatal(err)
	}
	if err := follower.Starting(); err != nil {
		t.Errorf("watchers must wait for their initial state: %v", err)
	}
	if value, _ := initialFlag(t, c.follower); value != oldFlag {
		t.Errorf("the watcher starts with %q; want %q", value, oldFlag)
	}
}

// TestUncommittedBackupIsNoCatchUp: a restarted follower receives a restored backup in place of the
// writes that it missed. Raft counts those as applied, but the node serves its old state until the
// backup is committed.
func TestUncommittedBackupIsNoCatchUp(t *testing.T) {
	t.Parallel()
	c := startTrio(t)
	c.stopAtSnapshot(t)
	s := c.missed(t)
	clustertest.RestoreInto(t, c.leader, s.backup)
	meta, snapshot := clustertest.NewestSnapshot(t, c.leader)
	leader := clustertest.Impersonate(t, c.leader)
	clustertest.Shutdown(t, c.leader)
	clustertest.Shutdown(t, c.other)
	s = s.restarted(t)
	awaitApplied(t, s.Node, 0)
	leader.Send(s.Node, &raft.AppendEntriesRequest{
		RPCHeader: leader.Header(), Term: meta.Term, PrevLogEntry: s.revision, PrevLogTerm: meta.Term, LeaderCommitIndex: s.revision,
	})
	if response, err := leader.Install(s.Node, meta.Term, meta, snapshot); err != nil || !response.Success {
		t.Fatalf("the snapshot was rejected: %v", err)
	}
	if _, staged := clustertest.Inside(s.Node).Consensus.Staged(); !staged {
		t.Fatal("the node does not hold the backup back")
	}
	wantNoInitialState(t, s.Node)
}
