package members_test

import (
	"context"
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	wal "github.com/hashicorp/raft-wal"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestRefusedJoin: if a node cannot join, Start returns an error of one line, and the cluster is not
// changed. With correct settings the same directory can be used.
func TestRefusedJoin(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	n2 := clustertest.Join(t, clustertest.JoinConfig(t, leader, "n2"))
	clustertest.AwaitMember(t, leader, "n2", true)
	other := httptest.NewServer(http.NotFoundHandler())
	t.Cleanup(other.Close)
	clustertest.Put(t, leader, "k", "v")

	for _, c := range []struct {
		name     string
		set      func(*node.Config)
		is       error
		mentions []string
	}{
		{"id of another", func(c *node.Config) { c.ID = "n2" }, node.ErrDuplicateMember, []string{"rejected", "n2", clustertest.ConfigOf(n2).Raft}},
		{"address of another", func(c *node.Config) { c.RaftAdvertise = clustertest.ConfigOf(n2).Raft }, node.ErrDuplicateMember, []string{"rejected", clustertest.ConfigOf(n2).Raft, "n2"}},
		{"address without a node", func(c *node.Config) { c.RaftAdvertise = freeport.Address(t) }, node.ErrUnreachable, []string{"rejected", "n3", "is this its Raft address"}},
		{"broker with short messages", func(c *node.Config) { c.MaxPayload = 64 << 10 }, node.ErrSmallPayload, []string{"rejected", "65536", "1044480", "MaxPayload of 1048576"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := clustertest.JoinConfig(t, leader, "n3")
			wrong := config
			c.set(&wrong)
			wantRefused(t, leader, func() error {
				n, err := node.Start(wait.Bounded(t), wrong)
				if err == nil {
					clustertest.Stop(t, n)
				}
				return err
			}, node.ErrJoin, append(c.mentions, leader.HTTPURL())...)
			n, err := node.Start(wait.Bounded(t), wrong)
			if !errors.Is(err, c.is) {
				t.Errorf("start: %v, %v; want %v", n, err, c.is)
			}
			if _, err := os.Stat(filepath.Join(config.DataDir, "joining")); err == nil {
				t.Error("the directory is still joining")
			}
			n = clustertest.Join(t, config)
			clustertest.AwaitMember(t, leader, "n3", true)
			if err := leader.Remove(wait.Bounded(t), "n3"); err != nil {
				t.Fatal(err)
			}
			clustertest.Stop(t, n)
		})
	}

	// If no node or another server answers at the URL, Start tries again until its context ends, and
	// reports it.
	for url, mention := range map[string]string{
		"http://user:secret@" + freeport.Address(t): "refused",
		other.URL: "404",
	} {
		t.Run(mention, func(t *testing.T) {
			log := &clustertest.Log{}
			config := clustertest.JoinConfig(t, leader, "n4")
			config.Join, config.Logger = url, slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))
			ctx, cancel := context.WithCancel(wait.Bounded(t))
			defer cancel()
			started := make(chan error, 1)
			go func() { _, err := node.Start(ctx, config); started <- err }()
			wait.Eventually(t, "it has asked twice", func() bool { return len(log.Lines("not admitted to the cluster yet")) >= 2 })
			cancel()
			err := wait.Within(t, "Start", func() error { return <-started })
			errstest.OneLine(t, err, node.ErrJoin, mention, "is this its address")
			if strings.Contains(err.Error(), "secret") {
				t.Errorf("%v shows the password", err)
			}
		})
	}
}

// TestJoinWithOtherData: a directory with data of another cluster is refused.
func TestJoinWithOtherData(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	clustertest.Put(t, leader, "k", "v")

	config := clustertest.SingleWithHTTP(t)
	config.ID, config.Raft = "n2", freeport.Address(t)
	loner := clustertest.StartReady(t, config)
	cluster := loner.Status().Cluster
	clustertest.Put(t, loner, "k", "of another cluster")
	clustertest.Stop(t, loner)
	config.Join = leader.HTTPURL()
	wantRefused(t, leader, func() error { _, err := node.Start(wait.Bounded(t), config); return err },
		node.ErrOtherCluster, config.DataDir, cluster, leader.Status().Cluster, "new DataDir")
	config.Join = ""
	loner = clustertest.StartReady(t, config) // its data were not changed
	if e, err := loner.Get(wait.Bounded(t), "k"); err != nil || string(e.Value) != "of another cluster" {
		t.Fatalf("get: %q, %v", e.Value, err)
	}
}

// TestJoinFoundedElsewhere: a directory has data of another cluster, but does not say so clearly. After
// a crash it has no record of published events; or it had started to join; or its cluster never had a
// leader who wrote an id. In each case the node is refused, and neither cluster changes.
func TestJoinFoundedElsewhere(t *testing.T) {
	t.Parallel()
	leader := clustertest.StartSeed(t)
	revision := clustertest.Put(t, leader, "k", "v")
	foreign := func(t *testing.T) node.Config {
		c := clustertest.SingleWithHTTP(t)
		c.ID, c.Raft = "n2", freeport.Address(t)
		n := clustertest.StartReady(t, c)
		clustertest.Put(t, n, "k", "of another cluster")
		clustertest.Stop(t, n)
		return c
	}
	for _, c := range []struct {
		name     string
		founded  func(t *testing.T) node.Config
		mentions []string
	}{
		{"after a crash", func(t *testing.T) node.Config {
			c := foreign(t)
			if err := os.Remove(filepath.Join(c.DataDir, "announced")); err != nil {
				t.Fatal(err)
			}
			return c
		}, []string{leader.Status().Cluster, "new DataDir"}},
		{"with a join begun", func(t *testing.T) node.Config {
			c := foreign(t)
			if err := os.WriteFile(filepath.Join(c.DataDir, "joining"), nil, 0o600); err != nil {
				t.Fatal(err)
			}
			return c
		}, []string{"n2", leader.Status().Cluster, "new data directory"}},
		{"without a leader ever", func(t *testing.T) node.Config {
			c := clustertest.SingleWithHTTP(t)
			c.ID, c.Raft = "n2", freeport.Address(t)
			c.Peers = map[string]string{"n2": c.Raft, "n8": freeport.Address(t)}
			bootstrapOld(t, c)
			clustertest.Stop(t, clustertest.Start(t, c))
			c.Peers = nil
			return c
		}, []string{"an unnamed cluster", "n2 is not a member", "new DataDir"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			config := c.founded(t)
			before := clustertest.ReadImage(t, filepath.Join(config.DataDir, "snapshots"))
			who, err := os.ReadFile(filepath.Join(config.DataDir, "identity"))
			if err != nil {
				t.Fatal(err)
			}
			joins := config
			joins.Join = leader.HTTPURL()
			wantRefused(t, leader, func() error {
				n, err := node.Start(wait.Bounded(t), joins)
				if err == nil {
					clustertest.Stop(t, n)
				}
				return err
			}, node.ErrOtherCluster, append(c.mentions, leader.HTTPURL())...)
			before.WantUnchanged(t, filepath.Join(config.DataDir, "snapshots"), "")
			if now, err := os.ReadFile(filepath.Join(config.DataDir, "identity")); err != nil || string(now) != string(who) {
				t.Errorf("the identity is %s, %v; it was %s", now, err, who)
			}
			clustertest.WantValue(t, leader, "k", "v", revision)
			if !strings.Contains(c.name, "leader") {
				n := clustertest.StartReady(t, config)
				if e, err := n.Get(wait.Bounded(t), "k"); err != nil || string(e.Value) != "of another cluster" {
					t.Errorf("its own data: %q, %v", e.Value, err)
				}
				clustertest.Stop(t, n)
			}
		})
	}
}

// TestHalfJoined: a node that had started to join, and is restarted without Join, does not found its
// own cluster.
func TestHalfJoined(t *testing.T) {
	t.Parallel()
	config := clustertest.Single(t)
	if err := os.WriteFile(filepath.Join(config.DataDir, "joining"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	_, err := node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrDataDir, config.DataDir, "pass Join (--join) again")

	// It has also stored the term of the leader, but crashed before it received an entry.
	withRaftLog(t, config, func(_ *datadir.Dir, log *wal.WAL) error {
		return log.SetUint64([]byte("CurrentTerm"), 2)
	})
	_, err = node.Start(wait.Bounded(t), config)
	errstest.OneLine(t, err, node.ErrDataDir, config.DataDir, "pass Join (--join) again")
}
