package node

import (
	"os"
	"testing"
	"time"
)

// timed lets the cluster's time advance while a key has a TTL, and returns the time. Only a hand-over
// writes it to the log here.
func timed(t *testing.T, leader *Node) time.Duration {
	t.Helper()
	if _, err := leader.Put(bounded(t), "k", nil, TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	e, _ := leader.currentTerm()
	written := leader.machine.Time()
	eventually(t, "some time has passed", func() bool { return e.clock.now() > written+50*time.Millisecond })
	return e.clock.now()
}

func neverTicks(c *Config) { c.tuning.Tick = time.Hour }

// TestTimeSurvivesCleanStop: a restart does not extend the TTL of a key.
func TestTimeSurvivesCleanStop(t *testing.T) {
	t.Parallel()
	config := single(t)
	neverTicks(&config)
	n := lead(t, config)
	reached := timed(t, n)
	stop(t, n)
	n = lead(t, config)
	if now := n.machine.Time(); now < reached {
		t.Errorf("the cluster's time is %v after the restart, and was %v before", now, reached)
	}
}

// TestTimeSurvivesHandOver: a change of the leader does not extend the TTL of a key.
func TestTimeSurvivesHandOver(t *testing.T) {
	t.Parallel()
	for name, handOver := range map[string]func(testing.TB, *Node){
		"a leader stops": stop,
		"a leader is demoted": func(t testing.TB, leader *Node) {
			if err := leader.Demote(bounded(t), leader.ID()); err != nil {
				t.Fatal(err)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			leader, others := split(t, clusterOf(t, 3, neverTicks))
			reached := timed(t, leader)
			handOver(t, leader)
			if now := leaderAmong(t, others).machine.Time(); now < reached {
				t.Errorf("the cluster's time is %v at the next leader, and was %v before", now, reached)
			}
		})
	}
}

// TestTimeSurvivesCrash: a crash sets the cluster's time back by at most a second, because the log gets
// the time once a second.
func TestTimeSurvivesCrash(t *testing.T) {
	t.Parallel()
	config := single(t)
	n := lead(t, config)
	if _, err := n.Put(bounded(t), "k", nil, TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	first := n.machine.Time()
	eventually(t, "the log takes over the time", func() bool { return n.machine.Time() > first })
	reached := n.machine.Time()
	if late := reached - first; late > 5*time.Second { // allows for a busy machine
		t.Errorf("that took %v; want a second", late)
	}
	config.DataDir = t.TempDir() // a copy, as after a crash
	if err := os.CopyFS(config.DataDir, os.DirFS(n.config.DataDir)); err != nil {
		t.Fatal(err)
	}
	n = lead(t, config)
	if now := n.machine.Time(); now < reached {
		t.Errorf("the cluster's time is %v after the crash, and was %v before", now, reached)
	}
}
