package members_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
)

// TestEmptiedVoterStaysOut: a voter whose data directory was emptied asks to join again. It is refused
// each time, and takes no part: it answers no heartbeats and receives no log entries. After it was
// removed it can join.
func TestEmptiedVoterStaysOut(t *testing.T) {
	t.Parallel()
	log := &clustertest.Log{}
	nodes := clustertest.StartCluster(t, 3, clustertest.WithHTTP, func(c *node.Config) { c.Logger = slog.New(slog.NewTextHandler(log, nil)) })
	leader, others := clustertest.Split(t, nodes)
	emptied := others[0]
	clustertest.Put(t, leader, "k", "v")
	clustertest.Stop(t, emptied)
	silent := func() int { return len(log.Lines("no valid handshake from")) }
	before := silent()

	through, err := url.Parse(leader.HTTPURL())
	if err != nil {
		t.Fatal(err)
	}
	forward, open := httputil.NewSingleHostReverseProxy(through), make(chan struct{})
	slow := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		<-open
		forward.ServeHTTP(w, r)
	}))
	t.Cleanup(slow.Close)
	config := clustertest.ConfigOf(emptied)
	config.DataDir, config.Peers = t.TempDir(), nil
	joins := func(through string) <-chan error {
		config.Join = through
		config, result := config, make(chan error, 1)
		go func() {
			n, err := node.Start(wait.Bounded(t), config)
			if err == nil {
				err = n.Close()
			}
			result <- err
		}()
		return result
	}
	refused := func(result <-chan error) {
		t.Helper()
		err := wait.Within(t, "the join", func() error { return <-result })
		errstest.OneLine(t, err, node.ErrDuplicateMember, emptied.ID(), "voter", "remove it first")
	}

	heartbeats := clustertest.Inside(leader).Consensus.Heartbeats
	heartbeats.Mu.Lock()
	stopped := heartbeats.Begun
	heartbeats.Mu.Unlock()
	first := joins(slow.URL)
	wait.Eventually(t, "the leader has tried to reach it", func() bool {
		k, ok := heartbeats.Of(clustertest.RaftID(emptied), clustertest.Inside(leader).Consensus.Raft.CurrentTerm())
		heard := ok && k.Begun > stopped && k.LastIndex > 0
		if heard {
			t.Error("it has taken of the log")
		}
		return heard || silent() > before
	})
	close(open)
	refused(first)
	refused(joins(leader.HTTPURL()))
	if err := leader.Remove(wait.Bounded(t), emptied.ID()); err != nil {
		t.Fatal(err)
	}
	n := clustertest.Join(t, config)
	clustertest.AwaitMember(t, leader, emptied.ID(), true)
	clustertest.WaitReady(t, n)
}

// TestReplacedNode: a node that lost its disk was removed, and joins again under the same id. While it
// receives the log, it finds itself a voter in the old membership. It must take neither that for its vote,
// nor the removal that follows for its own.
func TestReplacedNode(t *testing.T) {
	t.Parallel()
	var cases longtest.Subtests
	defer cases.Wait()
	for _, nonvoter := range []bool{false, true} {
		cases.Run(t, fmt.Sprintf("nonvoter=%v", nonvoter), func(t *testing.T) {
			nodes, links := clustertest.StartLinked(t, 3, clustertest.InMemory)
			leader, others := clustertest.Split(t, nodes)
			lost := others[0]
			fill := func() { // more entries than one request takes
				for i := range 300 {
					clustertest.Put(t, leader, fmt.Sprint(i), strings.Repeat("x", 1000))
				}
			}
			fill()
			clustertest.Stop(t, lost)
			if err := leader.Remove(wait.Bounded(t), lost.ID()); err != nil {
				t.Fatal(err)
			}
			fill()
			log := &clustertest.Log{}
			config := clustertest.ConfigOf(lost)
			config.Peers, config.Join, config.RaftAdvertise, config.Nonvoter = nil, leader.HTTPURL(), links[lost.ID()].Addr(), nonvoter
			config.Logger = slog.New(slog.NewTextHandler(log, nil))
			links[lost.ID()].Slow(400_000, 0) // between two requests the node has the old membership for a while
			n := clustertest.Join(t, config)
			wait.Eventually(t, "the join is over", func() bool { return !clustertest.Inside(n).Members.Joining.Load() })
			clustertest.AwaitMember(t, leader, n.ID(), !nonvoter)
			clustertest.AwaitMember(t, n, n.ID(), !nonvoter)
			if said := log.Lines("removed"); len(said) > 0 {
				t.Errorf("the node says %q", said)
			}
		})
	}
}

// TestGivenUpCluster: a majority is lost for good, and the node that is left founds a new cluster. When the lost nodes
// come back with their old data, they stop themselves, and take no write before that.
func TestGivenUpCluster(t *testing.T) {
	t.Parallel()
	old := clustertest.StartCluster(t, 3)
	leader, _ := clustertest.Split(t, old)
	clustertest.Put(t, leader, "k", "v")
	for _, n := range old {
		clustertest.Stop(t, n)
	}
	hasty := func(c *node.Config) { c.ElectionTimeout = 500 * time.Millisecond }
	c := clustertest.ConfigOf(old[0])
	hasty(&c)
	c.DataDir, c.Peers = t.TempDir(), map[string]string{c.ID: c.Raft}
	replacement := clustertest.StartReady(t, c)
	beacons, err := clustertest.Connect(t, replacement.NATSURL()).SubscribeSync(c.Subjects.Beacon())
	if err != nil {
		t.Fatal(err)
	}
	for _, back := range [][]*node.Node{old[1:2], old[1:]} { // one comes first
		var nodes []*node.Node
		for _, n := range back {
			nodes = append(nodes, clustertest.Restart(t, n, hasty, func(c *node.Config) { clustertest.Tuning(c).Listen = 0 })) // the default
		}
		wait.Eventually(t, "the lost nodes stop themselves", func() bool {
			for _, n := range nodes {
				ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
				if _, err := n.Put(ctx, "k", nil); err == nil {
					t.Fatalf("%s has taken a write", n.ID())
				}
				cancel()
			}
			return !slices.ContainsFunc(nodes, func(n *node.Node) bool { return !errors.Is(n.Err(), node.ErrOtherCluster) })
		})
		for _, n := range nodes {
			clustertest.Stop(t, n)
		}
	}
	// Anybody may publish at a broker without users. A beacon that names no cluster stops nobody.
	if err := clustertest.Inside(replacement).Consensus.Auth.LeftFor(""); err != nil {
		t.Error(err)
	}
	clustertest.Put(t, replacement, "k", "v")
	for waiting := true; waiting; {
		m, err := beacons.NextMsgWithContext(wait.Bounded(t))
		if err != nil {
			t.Fatal(err)
		}
		b, err := protocol.DecodeBeacon(m)
		if err != nil || b.Cluster != replacement.Status().Cluster {
			t.Fatalf("there was a beacon of %s: %+v, %v", b.Node, b, err)
		}
		waiting = b.Published < replacement.Revision()
	}
}
