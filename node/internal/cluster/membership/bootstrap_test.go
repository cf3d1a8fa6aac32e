package membership

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// routed is a host whose NATS server gets its first route some time after startup.
type routed struct {
	Host
	start time.Time
	after time.Duration
}

func (r routed) NewestRoute() time.Time {
	if at := r.start.Add(r.after); !time.Now().Before(at) {
		return at
	}
	return time.Time{}
}

// TestListenFirstWaitsForLateRoute: an initial member also detects a leader whose NATS server
// connects late.
func TestListenFirstWaitsForLateRoute(t *testing.T) {
	const first, never = 2500 * time.Millisecond, time.Hour
	for _, c := range []struct{ route, want time.Duration }{
		{never, first},
		{time.Second, first},
		{2 * time.Second, 3500 * time.Millisecond},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			p := &consensus.Participant{Auth: new(transport.PeerAuth)}
			n := New(Options{Consensus: p, ListenFirst: first, AwaitBeacons: first}, routed{start: start, after: c.route}, nil, nil)
			n.listenFirst(context.Background())
			if got := time.Since(start); got != c.want {
				t.Errorf("with a route after %v, the node listened for %v; want %v", c.route, got, c.want)
			}
		})
	}
}

// silent is a host that Raft never calls, because nothing is written.
type silent struct{ consensus.Host }

func (silent) Over() error { return nil }

// TestShutdownDuringBootstrapIsNotADiskFailure: if Raft shuts down while a node bootstraps, the
// node does not blame its disk.
func TestShutdownDuringBootstrapIsNotADiskFailure(t *testing.T) {
	log, life := wait.Logger(t), lifecycle.New()
	identity := datadir.NewIdentityFile(datadir.Identity{Node: "n1", Directory: "d"})
	store, err := raftstore.Open(nil, consensus.RaftLogger(log), life.Fail)
	if err != nil {
		t.Fatal(err)
	}
	c := consensus.New(store, consensus.Options{
		ID: "n1", Wait: true, ElectionTimeout: time.Second, Logger: log,
		Auth: transport.NewPeerAuth(transport.PeerAuthOptions{
			Self: identity, Recent: time.Minute, Logger: log,
			Fail: life.Fail, Closed: func(string, bool) {},
		}),
	})
	if err := c.Start(t.Context(), nil, fsm.New(fsm.Options{}), silent{}); err != nil {
		t.Fatal(err)
	}
	if err := c.Shutdown(); err != nil {
		t.Fatal(err)
	}
	n := New(Options{Consensus: c, ID: "n1"}, nil, log, life)
	n.createCluster(map[string]string{"n1": "d"})
	if err := life.Err(); err != nil {
		t.Errorf("the node failed: %v", err)
	}
}

// TestBootstrapListsPendingNodes: the reason for waiting reads correctly for one node and for
// several.
func TestBootstrapListsPendingNodes(t *testing.T) {
	peers := []string{"n1", "n2", "n3"}
	n2 := Introduction{ID: "n2", Directory: "d2", Bootstrap: &Bootstrap{Peers: peers}}
	n3 := Introduction{ID: "n3", Directory: "d3", Bootstrap: &Bootstrap{Peers: peers}}
	ready := n3
	ready.Bootstrap = &Bootstrap{Peers: peers, Directories: map[string]string{"n3": "d3"}}
	for list, answers := range map[string]map[string]Introduction{
		"n2":     {"n2": n2, "n3": ready},
		"n2, n3": {"n2": n2, "n3": n3},
	} {
		d := Bootstrap{Peers: peers}.Decide(datadir.Identity{Node: "n1", Directory: "d1"}, answers, nil)
		if want := "until every node can reach all --peers; still waiting for: " + list + "; their logs show why"; !strings.Contains(d.Why, want) {
			t.Errorf("the reason is %q; want it to contain %q", d.Why, want)
		}
	}
}

// TestSlowInitialMemberDoesNotJoin: a cluster that was bootstrapped with this data directory would
// reject its join, so the node must finish bootstrapping instead.
func TestSlowInitialMemberDoesNotJoin(t *testing.T) {
	self := datadir.Identity{Node: "n1", Directory: "d1"}
	own, lost := map[string]string{"n1": "d1"}, map[string]string{"n1": "lost"}
	for _, c := range []struct {
		name          string
		peer          Introduction
		join, blocked bool
	}{
		{"empty node", Introduction{}, false, false},
		{"faster initial member", Introduction{InCluster: true, InitialMembers: own}, false, true},
		{"faster additional member", Introduction{InCluster: true, Joined: own}, false, true},
		{"node in the middle of its join", Introduction{Cluster: "c"}, false, true},
		{"member that knows a lost directory", Introduction{InCluster: true, InitialMembers: lost, Joined: lost}, true, true},
	} {
		s := survey{nodes: map[string]Introduction{"n2:7000": c.peer}}
		if join, blocked := s.mustJoin(self), s.obstacle() != ""; join != c.join || blocked != c.blocked {
			t.Errorf("%s: join %v, bootstrap blocked %v; want %v, %v", c.name, join, blocked, c.join, c.blocked)
		}
	}
}
