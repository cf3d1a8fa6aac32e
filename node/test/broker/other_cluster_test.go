package broker_test

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestOtherClusterIsAProblem: a cluster returns to the external NATS server and the subjects that
// another one now uses. Both report it for as long as it lasts, and keep serving.
func TestOtherClusterIsAProblem(t *testing.T) {
	t.Parallel()
	server := clustertest.ExternalBroker(t)
	config := func(id string) node.Config {
		c := clustertest.SingleWithHTTP(t)
		c.ID, c.NATS, c.NATSURL = id, "", server.ConnectedUrl()
		return c
	}
	stopped := stoppedNode(t, config("staging"))
	production := clustertest.StartReady(t, config("production"))
	term := production.Status().Term
	staging := clustertest.Start(t, stopped)

	const metric = `watchcast_other_cluster\{.*\}`
	for n, other := range map[*node.Node]*node.Node{production: staging, staging: production} {
		wait.Eventually(t, n.ID()+" reports the other cluster, and is ready", func() bool {
			problem, parts := n.Status().Problem, clustertest.Inside(n)
			return strings.Contains(problem, "different subjects") && strings.Contains(problem, other.ID()) &&
				clustertest.Metric(t, n, metric) == 1 && parts.Unready() == "" && parts.Verdict().Serving
		})
	}
	clustertest.Stop(t, staging)
	wait.Eventually(t, "the problem clears", func() bool {
		return production.Status().Problem == "" && clustertest.Metric(t, production, metric) == 0
	})
	if now := production.Status().Term; now != term {
		t.Errorf("the term changed from %d to %d", term, now)
	}
}

// untilHeard makes a node listen until it hears a cluster.
func untilHeard(c *node.Config) { clustertest.Tuning(c).Listen = time.Hour }

// stoppedNode returns the configuration of a single node that has served and stopped.
func stoppedNode(t *testing.T, c node.Config) node.Config {
	t.Helper()
	clustertest.Stop(t, clustertest.StartReady(t, c))
	return c
}

func wantProblem(t *testing.T, n *node.Node) {
	t.Helper()
	wait.Eventually(t, n.ID()+" is ready, and reports the other cluster", func() bool {
		return strings.Contains(n.Status().Problem, "another cluster") && clustertest.Inside(n).Unready() == ""
	})
}

// TestNewcomerYieldsToAnotherCluster: a node that has never served production's NATS servers and
// subjects does not start there, however it gets there.
func TestNewcomerYieldsToAnotherCluster(t *testing.T) {
	t.Parallel()
	server := clustertest.ExternalBroker(t)
	external := clustertest.StartReady(t, clustertest.OnBroker(t, server))
	moved := func(c node.Config) node.Config {
		c.NATS, c.NATSURL = "", server.ConnectedUrl()
		return c
	}
	for name, prepare := range map[string]func(t *testing.T) node.Config{
		"from embedded NATS": func(t *testing.T) node.Config { return moved(stoppedNode(t, clustertest.Single(t))) },
		"empty":              func(t *testing.T) node.Config { return clustertest.OnBroker(t, server) },
		"from other servers": func(t *testing.T) node.Config {
			return moved(stoppedNode(t, clustertest.OnBroker(t, clustertest.ExternalBroker(t))))
		},
		"from other subjects": func(t *testing.T) node.Config {
			c := clustertest.OnBroker(t, server)
			c.Subjects.Watch, c.Subjects.KV = "staging.watch", "staging.kv"
			c = stoppedNode(t, c)
			c.Subjects.Watch, c.Subjects.KV = "", ""
			return c
		},
		"joining over HTTP": func(t *testing.T) node.Config {
			return moved(clustertest.JoinConfig(t, clustertest.StartSeed(t), "n2"))
		},
		"joining at the Raft port": func(t *testing.T) node.Config {
			seed := clustertest.StartSeed(t)
			c := clustertest.JoinConfig(t, seed, "n2")
			c.Join = clustertest.ConfigOf(seed).Raft
			return moved(c)
		},
		"joining automatically": func(t *testing.T) node.Config {
			seed := clustertest.StartSeed(t)
			c := clustertest.JoinConfig(t, seed, "n2")
			c.Join, c.AutoJoin = "", []string{clustertest.ConfigOf(seed).Raft}
			return moved(c)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := prepare(t)
			untilHeard(&c)
			for range 2 { // a rejected start does not count as having served
				n, err := node.Start(wait.Bounded(t), c)
				if err == nil && n.ClusterID() == "" { // it bootstraps or joins in the background
					wait.Receive(t, "the node stops", n.Failed())
					err = n.Err()
				}
				errstest.OneLine(t, errors.Join(err, n.Close()), node.ErrListen, "led by "+external.ID(), "--nats-url", "--kv-root")
			}
		})
	}
}

// TestNodeThatHasServedRestartsBesideAnotherCluster: a stray cluster must not keep production from
// restarting.
func TestNodeThatHasServedRestartsBesideAnotherCluster(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(c *node.Config) error{
		"unchanged": func(*node.Config) error { return nil },
		"with a password and another server": func(c *node.Config) error {
			c.NATSURL = strings.Replace(c.NATSURL, "//", "//app:hunter2@", 1) + ", " + freeport.Address(t)
			return nil
		},
		"from release 0.19": func(c *node.Config) error { return os.Remove(filepath.Join(c.DataDir, "served")) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			server := clustertest.ExternalBroker(t)
			c := stoppedNode(t, clustertest.OnBroker(t, server))
			clustertest.StartReady(t, clustertest.OnBroker(t, server))
			if err := change(&c); err != nil {
				t.Fatal(err)
			}
			untilHeard(&c)
			wantProblem(t, clustertest.Start(t, c))
			if record, err := os.ReadFile(filepath.Join(c.DataDir, "served")); err != nil || strings.Contains(string(record), "hunter2") {
				t.Errorf("the record is %q, %v; want one without the password", record, err)
			}
		})
	}
}

// TestNewcomerThatHearsItsOwnClusterStarts: a cluster can still grow while another one is there.
func TestNewcomerThatHearsItsOwnClusterStarts(t *testing.T) {
	t.Parallel()
	server := clustertest.ExternalBroker(t)
	onServer := func(c *node.Config) { c.NATS, c.NATSURL = "", server.ConnectedUrl() }
	stray := stoppedNode(t, clustertest.OnBroker(t, server))
	seed := clustertest.StartSeed(t, onServer)
	clustertest.StartReady(t, stray)
	c := clustertest.JoinConfig(t, seed, "n2")
	onServer(&c)
	untilHeard(&c)
	wantProblem(t, clustertest.Join(t, c))
}
