package keys_test

import (
	"os"
	"slices"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// timed lets the cluster's time advance while a key has a TTL, and returns the time. Only a
// leadership transfer writes it to the log here.
func timed(t *testing.T, leader *node.Node) time.Duration {
	t.Helper()
	if _, err := leader.Put(wait.Bounded(t), "k", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	written := clustertest.Inside(leader).Machine.Time()
	wait.Eventually(t, "some time has passed", func() bool { return clustertest.Inside(leader).Time() > written+50*time.Millisecond })
	return clustertest.Inside(leader).Time()
}

func neverTicks(c *node.Config) { clustertest.Tuning(c).Tick = time.Hour }

// TestTimeSurvivesCleanStop: a restart does not extend the TTL of a key.
func TestTimeSurvivesCleanStop(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	neverTicks(&config)
	n := clustertest.StartReady(t, config)
	reached := timed(t, n)
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, config)
	if now := clustertest.Inside(n).Machine.Time(); now < reached {
		t.Errorf("cluster time after the restart = %v, want at least %v", now, reached)
	}
}

// TestTimeSurvivesTransfer: a leader change does not extend a key's TTL.
func TestTimeSurvivesTransfer(t *testing.T) {
	t.Parallel()
	for name, handOver := range map[string]func(testing.TB, *node.Node){
		"a leader stops": clustertest.Stop,
		"a leader is demoted": func(t testing.TB, leader *node.Node) {
			if err := leader.Demote(wait.Bounded(t), leader.ID()); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leader, others := clustertest.Split(t, clustertest.StartCluster(t, 3, neverTicks))
			reached := timed(t, leader)
			handOver(t, leader)
			if now := clustertest.Inside(clustertest.AwaitLeader(t, others)).Machine.Time(); now < reached {
				t.Errorf("cluster time at the next leader = %v, want at least %v", now, reached)
			}
		})
	}
}

// TestTimeSurvivesCrash: a crash sets the cluster's time back by at most a second, because the time
// is logged once per second.
func TestTimeSurvivesCrash(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	if _, err := n.Put(wait.Bounded(t), "k", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	reached := clustertest.Inside(n).Machine.Time()
	wait.Faster(t, "a tick", 2*time.Second, func() time.Duration {
		before := reached
		wait.Eventually(t, "the time is written to the log", func() bool {
			reached = clustertest.Inside(n).Machine.Time()
			return reached > before
		})
		return reached - before
	})
	config.DataDir = t.TempDir() // a copy, as after a crash
	if err := os.CopyFS(config.DataDir, os.DirFS(clustertest.ConfigOf(n).DataDir)); err != nil {
		t.Fatal(err)
	}
	n = clustertest.StartReady(t, config)
	if now := clustertest.Inside(n).Machine.Time(); now < reached {
		t.Errorf("cluster time after the crash = %v, want at least %v", now, reached)
	}
}

// TestLeaderLogsClusterTime: while a key has a TTL, the leader writes the cluster's time to the
// log, so that the next leader continues from there. Without such a key it writes nothing.
func TestLeaderLogsClusterTime(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	clustertest.Tuning(&config).Tick = 20 * time.Millisecond
	n := clustertest.StartReady(t, config)
	before := clustertest.Put(t, n, "plain", "")
	began := time.Now()
	wait.Eventually(t, "some ticks have passed", func() bool { return time.Since(began) > 5*clustertest.Tuning(&config).Tick })
	if n.Revision() != before {
		t.Errorf("the idle node is at revision %d, want still %d", n.Revision(), before)
	}
	if _, err := n.Put(wait.Bounded(t), "k", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	first := clustertest.Inside(n).Machine.Time()
	wait.Eventually(t, "the cluster's time advances", func() bool { return clustertest.Inside(n).Machine.Time() > first+10*clustertest.Tuning(&config).Tick })
	reached := clustertest.Inside(n).Machine.Time()
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, config)
	if now := clustertest.Inside(n).Machine.Time(); now < reached {
		t.Errorf("cluster time after a restart = %v, want at least %v", now, reached)
	}
}

// TestLeaderLogsTimeBeforeSteppingDown: a leader that transfers leadership or closes writes the
// cluster's time to the log, so a planned leader change extends no TTL.
func TestLeaderLogsTimeBeforeSteppingDown(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, func(c *node.Config) { clustertest.Tuning(c).Tick = time.Hour }) // otherwise a tick may write it
	leader, _ := clustertest.Split(t, nodes)
	if _, err := leader.Put(wait.Bounded(t), "k", nil, node.TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	transfer := func(n *node.Node) error { return n.Transfer(wait.Bounded(t), "") }
	for i, leave := range []func(*node.Node) error{transfer, (*node.Node).Close} {
		written := clustertest.Inside(leader).Machine.Time()
		wait.Eventually(t, "time passes", func() bool { return clustertest.Inside(leader).Time() > written+20*time.Millisecond })
		reached := clustertest.Inside(leader).Time()
		if err := wait.Within(t, "the end of the term", func() error { return leave(leader) }); err != nil {
			t.Fatal(err)
		}
		leader = clustertest.AwaitLeader(t, slices.DeleteFunc(slices.Clone(nodes), func(n *node.Node) bool { return n == leader }))
		if now := clustertest.Inside(leader).Machine.Time(); now < reached {
			t.Errorf("leader %d continues from cluster time %v, want at least %v", i+2, now, reached)
		}
	}
}

// TestLeaderResumesClusterTime: a leader continues from the cluster's time, which may be far ahead
// of its own monotonic clock.
func TestLeaderResumesClusterTime(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	n := clustertest.StartReady(t, config)
	if err := clustertest.Inside(n).SetTime(time.Hour); err != nil {
		t.Fatal(err)
	}
	clustertest.Stop(t, n)
	n = clustertest.StartReady(t, config)
	w := clustertest.Watch(t, n, ">", fanout.WithOps(fanout.Expire))
	asked := time.Now()
	if _, err := n.Put(wait.Bounded(t), "k", nil, node.TTL(50*time.Millisecond)); err != nil {
		t.Fatal(err)
	}
	wantExpiry(t, w, "k", asked, 50*time.Millisecond)
}
