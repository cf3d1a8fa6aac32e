package failover_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// routedCluster is a cluster of three nodes whose brokers have a link between each two of them.
type routedCluster struct {
	t      *testing.T
	nodes  []*node.Node
	links  map[string]*faultnet.Link // "n2-n1": the route that n2 dials to n1
	leader *node.Node
	far    *node.Node // the node whose route to the leader the test disturbs
	near   *node.Node // the third node
	gone   bool       // the test has stopped the leader
	route  uint64     // number of the route from the far node to the leader when it was last cut
	began  time.Time  // time since which all nodes have acknowledged everything
	routes [2]uint64  // routes between near and far
	acked  map[uint64]string
	heard  map[*node.Node]*clustertest.Subscriber

	formedAt uint64 // revision at the end of newRoutedCluster
}

func newRoutedCluster(t *testing.T) *routedCluster {
	t.Helper()
	r := &routedCluster{t: t, links: make(map[string]*faultnet.Link), acked: make(map[uint64]string), heard: make(map[*node.Node]*clustertest.Subscriber)}
	r.nodes = clustertest.StartCluster(t, 3, clustertest.LinkRoutes(t, r.links), func(c *node.Config) {
		c.ElectionTimeout = 3 * time.Second // long, so that the leader stays until the test is done
	})
	var others []*node.Node
	r.leader, others = clustertest.Split(t, r.nodes)
	r.far, r.near = others[0], others[1]
	var streams []*clustertest.Subscriber
	for _, n := range []*node.Node{r.far, r.near} {
		r.heard[n] = clustertest.Subscribe(t, clustertest.Connect(t, n.NATSURL(), natsgo.IgnoreDiscoveredServers()), ">")
		streams = append(streams, r.heard[n])
	}
	clustertest.AwaitSubscriptions(t, r.nodes, streams, nil)
	r.settle()
	r.began = time.Now()
	r.settle() // a second time, because it is quick now
	r.routes = r.between()
	r.formedAt = r.leader.Revision()
	return r
}

// between returns the numbers of the two routes between the near and the far node.
func (r *routedCluster) between() [2]uint64 {
	return [2]uint64{clustertest.Inside(r.near).Publishing.Routes()[r.far.ID()], clustertest.Inside(r.far).Publishing.Routes()[r.near.ID()]}
}

// NoResets checks that nothing was announced as lost. It accepts a loss if the machine was so slow that
// a node had been silent for too long when the leader stopped, or that another route broke.
func (r *routedCluster) noResets(went time.Time) {
	r.t.Helper()
	if went.Sub(r.began) >= publisher.AckPatience || r.between() != r.routes {
		r.t.Logf("the leader stopped %v after all nodes had acknowledged everything; the routes were %v and are %v", went.Sub(r.began), r.routes, r.between())
		return
	}
	for n, s := range r.heard {
		for _, reset := range s.Losses() {
			if reset.To > r.formedAt { // the routes may break while the cluster is formed
				r.t.Fatalf("at %s a reset was announced: %+v", n.ID(), reset)
			}
		}
	}
}

// linkBetween returns the link between two brokers, and whether a has dialled.
func (r *routedCluster) linkBetween(a, b *node.Node) (k *faultnet.Link, dialled bool) {
	if k := r.links[a.ID()+"-"+b.ID()]; k != nil {
		return k, true
	}
	return r.links[b.ID()+"-"+a.ID()], false
}

// stall holds what the leader's broker sends to the far one.
func (r *routedCluster) stall() {
	k, dialled := r.linkBetween(r.leader, r.far)
	k.Hold(dialled, !dialled)
}

// cut closes the route between these two. What was held on it is lost.
func (r *routedCluster) cut() {
	r.route = clustertest.Inside(r.far).Publishing.Routes()[r.leader.ID()]
	k, _ := r.linkBetween(r.leader, r.far)
	k.Cut()
}

func (r *routedCluster) free() {
	k, _ := r.linkBetween(r.leader, r.far)
	k.Hold(false, false)
}

// put makes a number of acknowledged changes through n, and returns the last revision.
func (r *routedCluster) put(n *node.Node, what string, many int) (last uint64) {
	r.t.Helper()
	for i := range many {
		key := fmt.Sprintf("%s.%d", what, i)
		last = clustertest.Put(r.t, n, key, what)
		r.acked[last] = key + "=" + what
	}
	return last
}

// settle waits until all nodes have acknowledged all events.
func (r *routedCluster) settle() {
	r.t.Helper()
	last := r.put(r.leader, "settle", 1)
	wait.Eventually(r.t, "every node has acknowledged everything", func() bool {
		s := r.leader.Status()
		return s.Publish != nil && s.Publish.Safe >= last
	})
}

// crash kills the leader. What was held on the way to the far node is lost. If next is nil, the leader
// does not choose the next one.
func (r *routedCluster) crash(next *node.Node) {
	r.t.Helper()
	r.gone = true
	r.cut()
	clustertest.Kill(r.t, r.leader, next)
	if next == nil {
		clustertest.AwaitLeader(r.t, []*node.Node{r.far, r.near}) // hastens the election
	}
}

// finish makes more writes through the current leader, and waits until both subscribers have them.
func (r *routedCluster) finish() {
	r.t.Helper()
	var leader *node.Node
	wait.Eventually(r.t, "there is a leader", func() bool {
		i := slices.IndexFunc(r.nodes, func(n *node.Node) bool {
			return n.Status().Publish != nil && n.Leader() == n.ID() && (n == r.far || n == r.near || !r.gone)
		})
		if i >= 0 {
			leader = r.nodes[i]
		}
		return i >= 0
	})
	last := r.put(leader, "after", 20)
	for _, s := range r.heard {
		s.Seen(last)
	}
}

// formed waits until the far node has a new route to the leader, and a beacon has arrived over it.
func (r *routedCluster) formed() {
	r.t.Helper()
	r.heard[r.far].Until("a beacon comes over another route", func(s *clustertest.Subscriber) bool {
		if len(s.Beacons) == 0 {
			return false
		}
		now, last := clustertest.Inside(r.far).Publishing.Routes()[r.leader.ID()], s.Beacons[len(s.Beacons)-1]
		return now != 0 && now != r.route && last.Routes[r.far.ID()] == now
	})
}

// missed returns the acknowledged changes that a subscriber has neither received nor been told of as
// lost, and those that it was only told of. The caller must lock s.
func (r *routedCluster) missed(s *clustertest.Subscriber) (missed, told []uint64) {
	seen := make(map[uint64]string)
	for _, e := range s.Events {
		seen[e.Revision] = e.Key + "=" + string(e.Value)
	}
	for revision, change := range r.acked {
		if seen[revision] == change {
			continue
		}
		if slices.ContainsFunc(s.Resets, func(l protocol.Reset) bool { return l.From <= revision && revision <= l.To }) {
			told = append(told, revision)
		} else {
			missed = append(missed, revision)
		}
	}
	slices.Sort(missed)
	slices.Sort(told)
	return missed, told
}

// missedAt returns the result of missed for the subscriber at a node.
func (r *routedCluster) missedAt(n *node.Node) (missed, told []uint64) {
	s := r.heard[n]
	s.Lock()
	defer s.Unlock()
	return r.missed(s)
}

// wantNothingMissed checks that both subscribers have received each change, or are told of its loss. On a
// slow machine the new leader may publish before a node has a route to it; that loss is announced later.
func (r *routedCluster) wantNothingMissed() {
	r.t.Helper()
	for n, s := range r.heard {
		s.Until("each acknowledged change, or notice of its loss, at "+n.ID(), func(s *clustertest.Subscriber) bool {
			missed, _ := r.missed(s)
			return len(missed) == 0
		})
	}
}
