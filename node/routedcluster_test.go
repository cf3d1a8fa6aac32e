package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
)

// routedCluster is a cluster of three nodes whose brokers have a link between each two of them.
type routedCluster struct {
	t      *testing.T
	nodes  []*Node
	links  map[string]*link // "n2-n1": the route that n2 dials to n1
	leader *Node
	far    *Node     // the node whose route to the leader the test disturbs
	near   *Node     // the third node
	gone   bool      // the test has stopped the leader
	route  uint64    // number of the route from the far node to the leader when it was last cut
	began  time.Time // time since which all nodes have acknowledged everything
	routes [2]uint64 // routes between near and far
	acked  map[uint64]string
	heard  map[*Node]*stream

	formedAt uint64 // revision at the end of newRoutedCluster
}

// nowhere is an address without a server. The brokers advertise it for routes, so that they can reach
// each other only through the links.
const nowhere = "127.0.0.1:1"

func newRoutedCluster(t *testing.T) *routedCluster {
	t.Helper()
	r := &routedCluster{t: t, links: make(map[string]*link), acked: make(map[uint64]string), heard: make(map[*Node]*stream)}
	r.nodes = clusterOf(t, 3, linkRoutes(t, r.links), func(c *Config) {
		c.ElectionTimeout = 3 * time.Second // long, so that the leader stays until the test is done
	})
	var others []*Node
	r.leader, others = split(t, r.nodes)
	r.far, r.near = others[0], others[1]
	var streams []*stream
	for _, n := range []*Node{r.far, r.near} {
		r.heard[n] = subscribe(t, connect(t, n.NATSURL()), ">")
		streams = append(streams, r.heard[n])
	}
	meet(t, r.nodes, streams, nil)
	r.settle()
	r.began = time.Now()
	r.settle() // a second time, because it is quick now
	r.routes = r.between()
	r.formedAt = r.leader.Revision()
	return r
}

// linkRoutes makes the brokers of a cluster connect through links. It adds the links to the map, as
// "n2-n1" for the route that n2 dials to n1.
func linkRoutes(t *testing.T, links map[string]*link) func(*Config) {
	return func(c *Config) {
		var own int
		fmt.Sscanf(c.ID, "n%d", &own)
		if own == 1 { // a new cluster
			clear(links)
		}
		all := c.JoinRoutes
		c.JoinRoutes, c.tuning.RoutesAdvertise, c.tuning.RoutePing = nil, nowhere, 0
		for other := 1; other < own; other++ {
			name := fmt.Sprintf("n%d-n%d", own, other)
			links[name] = newLink(t, all[other-1])
			c.JoinRoutes = append(c.JoinRoutes, links[name].addr())
		}
	}
}

// between returns the numbers of the two routes between the near and the far node.
func (r *routedCluster) between() [2]uint64 {
	return [2]uint64{r.near.publishing.Routes()[r.far.ID()], r.far.publishing.Routes()[r.near.ID()]}
}

// noResets checks that nothing was announced as lost. It accepts a loss if the machine was so slow that
// a node had been silent for too long when the leader stopped, or that another route broke.
func (r *routedCluster) noResets(went time.Time) {
	r.t.Helper()
	if went.Sub(r.began) >= publisher.AckPatience || r.between() != r.routes {
		r.t.Logf("the leader stopped %v after all nodes had acknowledged everything; the routes were %v and are %v", went.Sub(r.began), r.routes, r.between())
		return
	}
	for n, s := range r.heard {
		for _, reset := range s.losses() {
			if reset.To > r.formedAt { // the routes may break while the cluster is formed
				r.t.Fatalf("at %s a reset was announced: %+v", n.ID(), reset)
			}
		}
	}
}

// linkBetween returns the link between two brokers, and whether a has dialled.
func (r *routedCluster) linkBetween(a, b *Node) (k *link, dialled bool) {
	if k := r.links[a.ID()+"-"+b.ID()]; k != nil {
		return k, true
	}
	return r.links[b.ID()+"-"+a.ID()], false
}

// stall holds what the leader's broker sends to the far one.
func (r *routedCluster) stall() {
	k, dialled := r.linkBetween(r.leader, r.far)
	k.hold(dialled, !dialled)
}

// cut closes the route between these two. What was held on it is lost.
func (r *routedCluster) cut() {
	r.route = r.far.publishing.Routes()[r.leader.ID()]
	k, _ := r.linkBetween(r.leader, r.far)
	k.cut()
}

func (r *routedCluster) free() {
	k, _ := r.linkBetween(r.leader, r.far)
	k.hold(false, false)
}

// put makes a number of acknowledged changes through n, and returns the last revision.
func (r *routedCluster) put(n *Node, what string, many int) (last uint64) {
	r.t.Helper()
	for i := range many {
		key := fmt.Sprintf("%s.%d", what, i)
		last = put(r.t, n, key, what)
		r.acked[last] = key + "=" + what
	}
	return last
}

// settle waits until all nodes have acknowledged all events.
func (r *routedCluster) settle() {
	r.t.Helper()
	last := r.put(r.leader, "settle", 1)
	eventually(r.t, "every node has acknowledged everything", func() bool {
		s := r.leader.Status()
		return s.Publish != nil && s.Publish.Safe >= last
	})
}

// kill ends a node as a crash would: it publishes nothing more. Its files stay intact, which does not
// matter here. If next is not nil, the node hands leadership to it before its Raft ends, if it still
// leads.
func kill(t *testing.T, n, next *Node) {
	t.Helper()
	n.broker.Publisher.Close()
	n.broker.Service.Close()
	n.broker.Close()
	if next != nil {
		eventually(t, next.ID()+" is elected", func() bool {
			err := n.consensus.Raft.LeadershipTransferToServer(next.self(), next.consensus.Address()).Error()
			if err != nil && n.consensus.Raft.State() == raft.Leader {
				return false // on a busy machine, an election may take longer than a transfer
			}
			if err != nil {
				t.Logf("%s no longer leads, so it cannot choose the next leader: %v", n.ID(), err)
			}
			return true
		})
	}
	if err := n.consensus.Shutdown(); err != nil {
		t.Fatal(err)
	}
}

// crash kills the leader. What was held on the way to the far node is lost. If next is nil, the leader
// does not choose the next one.
func (r *routedCluster) crash(next *Node) {
	r.t.Helper()
	r.gone = true
	r.cut()
	kill(r.t, r.leader, next)
	if next == nil {
		leaderAmong(r.t, []*Node{r.far, r.near}) // hastens the election
	}
}

// finish makes more writes through the current leader, and waits until both subscribers have them.
func (r *routedCluster) finish() {
	r.t.Helper()
	var leader *Node
	eventually(r.t, "there is a leader", func() bool {
		i := slices.IndexFunc(r.nodes, func(n *Node) bool {
			return n.Status().Publish != nil && n.Leader() == n.ID() && (n == r.far || n == r.near || !r.gone)
		})
		if i >= 0 {
			leader = r.nodes[i]
		}
		return i >= 0
	})
	last := r.put(leader, "after", 20)
	for _, s := range r.heard {
		s.seen(last)
	}
}

// formed waits until the far node has a new route to the leader, and a beacon has arrived over it.
func (r *routedCluster) formed() {
	r.t.Helper()
	r.heard[r.far].until("a beacon comes over another route", func(s *stream) bool {
		if len(s.beacons) == 0 {
			return false
		}
		now, last := r.far.publishing.Routes()[r.leader.ID()], s.beacons[len(s.beacons)-1]
		return now != 0 && now != r.route && last.Routes[r.far.ID()] == now
	})
}

// missed returns the acknowledged changes that a subscriber has neither received nor been told of as
// lost, and those that it was only told of.
func (r *routedCluster) missed(s *stream) (missed, told []uint64) {
	seen := make(map[uint64]string)
	for _, e := range s.events {
		seen[e.Revision] = e.Key + "=" + string(e.Value)
	}
	for revision, change := range r.acked {
		if seen[revision] == change {
			continue
		}
		if slices.ContainsFunc(s.resets, func(l protocol.Reset) bool { return l.From <= revision && revision <= l.To }) {
			told = append(told, revision)
		} else {
			missed = append(missed, revision)
		}
	}
	slices.Sort(missed)
	slices.Sort(told)
	return missed, told
}

// wantNothingMissed checks that both subscribers have received each change, or are told of its loss. On a
// slow machine the new leader may publish before a node has a route to it; that loss is announced later.
func (r *routedCluster) wantNothingMissed() {
	r.t.Helper()
	for n, s := range r.heard {
		s.until("each acknowledged change, or notice of its loss, at "+n.ID(), func(s *stream) bool {
			missed, _ := r.missed(s)
			return len(missed) == 0
		})
	}
}
