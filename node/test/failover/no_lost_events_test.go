package failover_test

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/server/publisher"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const stalledWrites = 50

// TestFailoverRepublishesStalledEvents kills the leader while its route to one of the other NATS
// servers is stalled. The next leader republishes what that NATS server has not received, whichever
// node takes over.
func TestFailoverRepublishesStalledEvents(t *testing.T) {
	t.Parallel()
	for name, next := range map[string]func(*routedCluster) *node.Node{
		"near": func(r *routedCluster) *node.Node { return r.near },
		"far":  func(r *routedCluster) *node.Node { return r.far },
		"any":  func(*routedCluster) *node.Node { return nil },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			onRoutedCluster(t, func(t *testing.T, r *routedCluster) error {
				r.stall()
				last := r.put(r.leader, "stalled", stalledWrites)
				wait.Eventually(t, "the near node learns that everything is published", func() bool { return clustertest.Inside(r.near).Publishing.PublishedRevision() >= last })
				if missed, _ := r.missedAt(r.far); len(missed) < stalledWrites/2 {
					t.Fatalf("the stalled route held back %d changes, want nearly all of %d", len(missed), stalledWrites)
				}
				r.crash(next(r))
				stopped := time.Now()
				r.finish()
				r.wantNothingMissed()
				return r.retryIfDisturbed(stopped, r.checkNoResets())
			})
		})
	}
}

// TestFailoverAfterLongStallPublishesReset: a route stalls for so long that the leader stops
// waiting for that node. Its subscribers get a reset for what they missed.
func TestFailoverAfterLongStallPublishesReset(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	r.stall()
	first := r.put(r.leader, "stalled", 1)
	last := r.put(r.leader, "stalled too", stalledWrites)
	wait.Eventually(t, "the leader stops waiting for the far node", func() bool {
		known, _ := clustertest.Inside(r.near).Publishing.Record.Get()
		return known.Revision >= last
	})
	r.crash(r.near)
	r.finish()
	r.subscribers[r.far].Until("a reset", func(s *clustertest.Subscriber) bool { return len(s.Resets) > 0 })
	r.wantNothingMissed()
	if _, told := r.missedAt(r.far); !slices.Contains(told, first) || !slices.Contains(told, last) {
		t.Errorf("the far subscriber was notified of the loss of %d; want %d to %d, which it cannot have received", told, first, last)
	}
	wantOneRangePerNode(t, r.subscribers[r.far].Losses())
}

// wantOneRangePerNode checks that a loss is not announced again as a new one: there is at most one
// range for each of the two followers.
func wantOneRangePerNode(t *testing.T, resets []protocol.Reset) {
	t.Helper()
	ranges := make(map[protocol.Range]bool)
	for _, r := range resets {
		ranges[r.Range] = true
	}
	if len(ranges) > 2 {
		t.Errorf("more than two ranges are announced as lost: %+v", resets)
	}
}

// TestBrokenRoutePublishesReset: the events lost with a broken route, and only those, are announced
// in a reset, even without a leader change.
func TestBrokenRoutePublishesReset(t *testing.T) {
	t.Parallel()
	onRoutedCluster(t, breakRoute)
}

func breakRoute(t *testing.T, r *routedCluster) error {
	for _, n := range r.nodes {
		if routes := clustertest.Inside(n).Broker.Server().NumRoutes(); routes != 2 {
			t.Fatalf("the NATS server of %s has %d routes to its two peers; want one to each", n.ID(), routes)
		}
	}
	r.cut() // nothing was on the route, so there is nothing to announce
	r.awaitNewRoute()
	r.settle()
	r.subscribers[r.far].NoResets()

	nearRoute := func() [2]uint64 {
		return [2]uint64{clustertest.Inside(r.near).Publishing.Routes()[r.leader.ID()],
			clustertest.Inside(r.leader).Publishing.Routes()[r.near.ID()]}
	}
	route := nearRoute()
	r.stall()
	first := r.put(r.leader, "stalled", 1)
	last := r.put(r.leader, "stalled too", stalledWrites)
	wait.Eventually(t, "all changes are published", func() bool { return clustertest.Inside(r.near).Publishing.PublishedRevision() >= last })
	r.cut()
	r.unstall()
	r.subscribers[r.far].UntilLost("a reset for the lost events", first, last)
	r.settle()
	r.finish()
	r.wantNothingMissed()
	if missed, told := r.missedAt(r.near); len(missed)+len(told) > 0 {
		if now := nearRoute(); now != route { // this happens on a busy host
			return fmt.Errorf("the route between the near node and the leader also broke: its IDs changed from %v to %v", route, now)
		}
		t.Errorf("the near subscriber missed revisions %d, want none on an intact route", append(missed, told...))
	}
	before := r.leader.Status().Publish.Resets
	r.settle()
	if now := r.leader.Status().Publish.Resets; now != before || before == 0 {
		t.Errorf("%d resets were announced, then %d; want no more once the next beacon has arrived", before, now)
	}
	return nil
}

// TestLeaderShutdownPublishesNoDuplicates: after a clean shutdown of the leader, its successor
// republishes nothing.
func TestLeaderShutdownPublishesNoDuplicates(t *testing.T) {
	t.Parallel()
	onRoutedCluster(t, func(t *testing.T, r *routedCluster) error {
		last := r.put(r.leader, "before", stalledWrites)
		r.leaderStopped = true
		clustertest.Stop(t, r.leader)
		stopped := time.Now()
		r.finish()
		r.wantNothingMissed()
		return r.retryIfDisturbed(stopped, errors.Join(r.checkNoResets(), r.checkNoDuplicates(last)))
	})
}

// TestDeadNodeDoesNotDelaySafeRevision: the safe revision advances soon after a node has died. If
// the leader waited for AckPatience instead, and leaders failed every few seconds, each new one
// would publish all events of the previous ones again.
func TestDeadNodeDoesNotDelaySafeRevision(t *testing.T) {
	t.Parallel()
	// The leader would wait at least this long: AckPatience since the node's last acknowledgement.
	const waiting = publisher.AckPatience - protocol.BeaconPeriod
	wait.Faster(t, "the advance of the safe revision", waiting, func() time.Duration {
		r := newRoutedCluster(t)
		clustertest.Kill(t, r.far, nil)
		went := time.Now()
		r.settle()
		return time.Since(went)
	})
}

// TestNewLeaderWaitsForRoutes: a new leader has no route to a live node yet. It waits for the route
// before it publishes, because that node's subscribers would miss the events. It does not wait
// forever, and it accepts writes in the meantime.
func TestNewLeaderWaitsForRoutes(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	k, _ := r.linkBetween(r.near, r.far)
	k.Refuse()
	wait.Eventually(t, "the route is down", func() bool { return r.between() == [2]uint64{} })
	went := time.Now()
	r.crash(r.near)
	clustertest.WaitReady(t, r.near)
	last := clustertest.Put(t, r.near, "meanwhile", "x")
	r.subscribers[r.near].Seen(last)
	if waited := time.Since(went); waited < publisher.MeetPatience {
		t.Errorf("the first event arrived after %v; want at least %v without a route", waited, publisher.MeetPatience)
	}
	k.Allow()
	r.subscribers[r.far].UntilLost("a reset for the events published without a route", last, last)
	r.finish()
	r.wantNothingMissed()
}

// TestLeaderShutdownSkipsDeadNode: a leader that stops does not wait long for a dead node. It
// records what has reached the live ones.
func TestLeaderShutdownSkipsDeadNode(t *testing.T) {
	t.Parallel()
	r := newRoutedCluster(t)
	clustertest.Kill(t, r.far, nil)
	last := r.put(r.leader, "before", 20)
	clustertest.Stop(t, r.leader)
	if got := clustertest.ReadRecord(t, node.Config{DataDir: filepath.Dir(clustertest.Inside(r.leader).Dir.Published())}); got.Revision != last {
		t.Errorf("recorded %+v, want revision %d", got, last)
	}
}

// routedCluster is a cluster of three nodes with a controllable link between each pair of NATS
// servers.
type routedCluster struct {
	t             *testing.T
	nodes         []*node.Node
	links         map[string]*faultnet.Link // "n2-n1": the route from n2 to n1
	leader        *node.Node
	far           *node.Node // the test disrupts its route to the leader
	near          *node.Node // the third node
	leaderStopped bool       // the test has stopped the leader
	route         uint64     // ID of the last route cut between far and leader
	began         time.Time  // when all nodes last had acknowledged everything
	routes        [2]uint64  // routes between near and far
	acked         map[uint64]string
	subscribers   map[*node.Node]*clustertest.Subscriber

	formedAt uint64 // revision at the end of newRoutedCluster
}

func newRoutedCluster(t *testing.T) *routedCluster {
	t.Helper()
	r := &routedCluster{t: t, links: make(map[string]*faultnet.Link), acked: make(map[uint64]string),
		subscribers: make(map[*node.Node]*clustertest.Subscriber)}
	r.nodes = clustertest.StartCluster(t, 3, clustertest.LinkRoutes(t, r.links), func(c *node.Config) {
		c.ElectionTimeout = 3 * time.Second // long, so that the leader stays until the test is done
	})
	var others []*node.Node
	r.leader, others = clustertest.Split(t, r.nodes)
	r.far, r.near = others[0], others[1]
	var streams []*clustertest.Subscriber
	for _, n := range []*node.Node{r.far, r.near} {
		// A node without routes disconnects its clients during a slow election. They must be back
		// before the next leader publishes.
		conn := clustertest.Connect(t, n.NATSURL(), natsgo.IgnoreDiscoveredServers(), natsgo.MaxReconnects(-1),
			natsgo.ReconnectWait(10*time.Millisecond), natsgo.ReconnectJitter(0, 0))
		r.subscribers[n] = clustertest.Subscribe(t, conn, ">")
		streams = append(streams, r.subscribers[n])
	}
	clustertest.AwaitSubscriptions(t, r.nodes, streams, nil)
	r.settle()
	r.began = time.Now()
	r.settle() // a second time, because it is quick now
	r.routes = r.between()
	r.formedAt = r.leader.Revision()
	return r
}

// onRoutedCluster runs attempt on a new cluster, and retries with another one if it returns an
// error. Each attempt is a subtest, so that its cluster stops before the next one starts.
func onRoutedCluster(t *testing.T, attempt func(*testing.T, *routedCluster) error) {
	t.Helper()
	wait.Retry(t, func() (err error) {
		t.Run("attempt", func(t *testing.T) { err = attempt(t, newRoutedCluster(t)) })
		return err
	})
}

// between returns the IDs of the two routes between the near and the far node.
func (r *routedCluster) between() [2]uint64 {
	return [2]uint64{clustertest.Inside(r.near).Publishing.Routes()[r.far.ID()], clustertest.Inside(r.far).Publishing.Routes()[r.near.ID()]}
}

// retryIfDisturbed fails the test if err is not nil, unless a busy host can explain it: a node may
// have been silent for AckPatience when the leader stopped, or another route broke. In that case it
// returns err for onRoutedCluster to retry.
func (r *routedCluster) retryIfDisturbed(stopped time.Time, err error) error {
	r.t.Helper()
	if err == nil {
		return nil
	}
	if silence := stopped.Sub(r.began); silence >= publisher.AckPatience {
		return fmt.Errorf("%w (the leader stopped %v after the last confirmed acknowledgement)", err, silence)
	}
	if now := r.between(); now != r.routes {
		return fmt.Errorf("%w (the IDs of the route between the followers changed from %v to %v)", err, r.routes, now)
	}
	r.t.Error(err)
	return nil
}

// checkNoResets returns an error if a subscriber received a reset.
func (r *routedCluster) checkNoResets() error {
	for n, s := range r.subscribers {
		for _, reset := range s.Losses() {
			if reset.To > r.formedAt { // the routes may break while the cluster is formed
				return fmt.Errorf("the subscriber at %s received the reset %+v, want none", n.ID(), reset)
			}
		}
	}
	return nil
}

// checkNoDuplicates returns an error if a subscriber received a revision up to last more than once.
func (r *routedCluster) checkNoDuplicates(last uint64) error {
	for n, s := range r.subscribers {
		s.Lock()
		events := slices.Clone(s.Events)
		s.Unlock()
		seen := make(map[uint64]bool)
		for _, e := range events {
			if seen[e.Revision] && e.Revision <= last {
				return fmt.Errorf("the subscriber at %s received %s at revision %d twice, want once", n.ID(), e.Key, e.Revision)
			}
			seen[e.Revision] = true
		}
	}
	return nil
}

// linkBetween returns the link between two NATS servers, and whether a is the one that dials.
func (r *routedCluster) linkBetween(a, b *node.Node) (k *faultnet.Link, dialled bool) {
	if k := r.links[a.ID()+"-"+b.ID()]; k != nil {
		return k, true
	}
	return r.links[b.ID()+"-"+a.ID()], false
}

// stall holds what the leader's NATS server sends to the far one.
func (r *routedCluster) stall() {
	k, dialled := r.linkBetween(r.leader, r.far)
	k.Hold(dialled, !dialled)
}

// cut closes the route between the leader and the far node, dropping any held data.
func (r *routedCluster) cut() {
	r.route = clustertest.Inside(r.far).Publishing.Routes()[r.leader.ID()]
	k, _ := r.linkBetween(r.leader, r.far)
	k.Cut()
}

func (r *routedCluster) unstall() {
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

// crash kills the leader, dropping any data held on the way to the far node. If next is nil, the
// leader does not choose its successor.
func (r *routedCluster) crash(next *node.Node) {
	r.t.Helper()
	r.leaderStopped = true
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
	wait.Eventually(r.t, "a leader is elected", func() bool {
		i := slices.IndexFunc(r.nodes, func(n *node.Node) bool {
			return n.Status().Publish != nil && n.Leader() == n.ID() && (n == r.far || n == r.near || !r.leaderStopped)
		})
		if i >= 0 {
			leader = r.nodes[i]
		}
		return i >= 0
	})
	last := r.put(leader, "after", 20)
	for _, s := range r.subscribers {
		s.Seen(last)
	}
}

// awaitNewRoute waits until the far node has a new route to the leader, and a beacon has arrived
// over it.
func (r *routedCluster) awaitNewRoute() {
	r.t.Helper()
	r.subscribers[r.far].Until("a beacon arrives over the new route", func(s *clustertest.Subscriber) bool {
		if len(s.Beacons) == 0 {
			return false
		}
		now, last := clustertest.Inside(r.far).Publishing.Routes()[r.leader.ID()], s.Beacons[len(s.Beacons)-1]
		return now != 0 && now != r.route && last.Routes[r.far.ID()] == now
	})
}

// missed returns the acknowledged changes that a subscriber did not receive, split into those that
// no reset covers and those that one does. The caller must lock s.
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
	s := r.subscribers[n]
	s.Lock()
	defer s.Unlock()
	return r.missed(s)
}

// wantNothingMissed checks that both subscribers received either each change or a reset that covers
// it. On a slow host, the new leader may publish before a node has a route to it; that loss is
// announced later.
func (r *routedCluster) wantNothingMissed() {
	r.t.Helper()
	for n, s := range r.subscribers {
		s.Until("each acknowledged change, or notice of its loss, at "+n.ID(), func(s *clustertest.Subscriber) bool {
			missed, _ := r.missed(s)
			return len(missed) == 0
		})
	}
}
