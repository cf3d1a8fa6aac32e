package watch_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout/fanouttest"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// raftFaults disturbs the connection between the leader and one follower. The cluster must continue.
func (r *trial) raftFaults() {
	for _, f := range kindsOfFault() {
		r.underLeader(func(leader, other *node.Node) bool {
			seen := true
			r.try(f, r.RaftPath(leader, other), func() { seen = !f.quiet || r.behind(other, leader) })
			return seen
		})
	}
}

// leadersApart disconnects leaders from both other nodes.
func (r *trial) leadersApart() {
	for _, f := range kindsOfFault() {
		if strings.HasPrefix(f.name, "stalled") || f.name == "away" {
			leader, _ := r.leader()
			r.try(f, r.Apart(leader), func() { r.newLeader(leader) })
		}
	}
}

func (r *trial) routeFaults() {
	for _, f := range kindsOfFault() {
		r.underLeader(func(leader, other *node.Node) bool {
			seen, broken := true, r.brokenRoute(leader, other)
			r.try(f, r.RoutePath(leader, other), func() { seen = f.name == "delay" || broken() })
			return seen
		})
	}
}

func (r *trial) clientFaults() {
	for _, f := range kindsOfFault() {
		n := r.Nodes[r.rng.IntN(len(r.Nodes))]
		seen := nothing
		if f.quiet {
			seen = func() { r.stale(n) }
		}
		if f.name == "slow" {
			seen = r.cutOff(n)
		}
		r.try(f, r.ClientPath(n), seen)
		r.fresh(n)
	}
	r.quickCut(r.Nodes[r.rng.IntN(len(r.Nodes))])
	r.amid = r.Clients[r.Nodes[0].ID()].Cut
}

// quickCut disconnects clients directly after a beacon. They reconnect before the next one, so only the
// reconnect tells them that they may have missed something.
func (r *trial) quickCut(n *node.Node) {
	r.t.Helper()
	a := r.audience(n)
	beacons := func() (count int) {
		a.plain.Lock()
		defer a.plain.Unlock()
		return len(a.plain.Beacons)
	}
	asked, since := a.once.Watch.Stats().CatchUps, beacons()
	wait.Eventually(r.t, "a watch at "+n.ID()+" does not look for losses any more", func() bool {
		if now := a.once.Watch.Stats().CatchUps; now != asked {
			asked, since = now, beacons()
		}
		return beacons() >= since+4
	})
	since = beacons()
	a.plain.Until("a beacon", func(s *clustertest.Subscriber) bool { return len(s.Beacons) > since })
	r.Clients[n.ID()].Cut()
	r.load.more(faultWrites)
	r.settle()
}

// anyFaults causes random pairs of faults at the same time.
func (r *trial) anyFaults(pairs int) {
	kinds := kindsOfFault()
	for range pairs {
		var paths [2]clustertest.Path
		var faults [2]fault
		onRaft, slow := 0, false
		for i := range paths {
			leader, others := r.leader()
			from, to := leader, others[0]
			if r.rng.IntN(3) == 0 {
				from, to = others[0], others[1]
			}
			faults[i] = kinds[r.rng.IntN(len(kinds))]
			where := r.rng.IntN(3)
			paths[i] = []clustertest.Path{r.RaftPath(from, to), r.RoutePath(from, to), r.ClientPath(from)}[where]
			if where == 0 {
				onRaft++
			}
			slow = slow || faults[i].name == "slow"
			r.t.Logf("%s: %s, between %s and %s", []string{"raft", "route", "client"}[where], faults[i].name, from.ID(), to.ID())
		}
		faults[1].size = max(faults[0].size, faults[1].size)
		if onRaft == len(paths) && slow {
			faults[1].size = valueSize / 10 // all writes may go through the slow link
		}
		faults[0].begin(paths[0])
		r.try(faults[1], paths[1], func() { faults[0].end(paths[0]); paths[0].Heal() })
	}
}

// killedLeader kills the leader while its route to one follower is stalled, and has the other follower
// elected. The new leader knows what was published, and must know what was not safe, so it should
// announce no loss. It returns false if a loss would be correct because the machine was too slow: the
// far node was silent for too long, another route broke, or the leader had lost leadership before.
func (r *trial) killedLeader() (told bool) {
	leader, others := r.leader()
	far, near := others[0], others[1]
	routes := func() [2]uint64 {
		return [2]uint64{clustertest.Inside(near).Publishing.Routes()[far.ID()], clustertest.Inside(far).Publishing.Routes()[near.ID()]}
	}
	r.told(r.settle())
	before := routes()
	resets := make(map[*node.Node]int) // resets from before the kill
	for _, n := range others {
		resets[n] = len(r.audience(n).plain.Losses())
	}

	linkBetween := r.RoutePath(leader, far)
	linkBetween.Hold(true, false)
	r.load.more(faultWrites / 8) // few writes, so that the kill comes soon
	published := leader.Revision()
	wait.Eventually(r.t, "the near node knows that it is published", func() bool { return clustertest.Inside(near).Publishing.PublishedRevision() >= published })
	r.audience(leader).gone = true
	linkBetween.Each((*faultnet.Link).Cut)
	clustertest.Kill(r.t, leader, near)
	lasted := time.Since(r.agreed) // the far node may have been silent for this long
	linkBetween.Heal()
	r.newLeader(leader)
	r.load.more(faultWrites)
	r.told(r.settle())

	if now := routes(); lasted >= publisher.AckPatience || now != before || near.Status().Publish == nil {
		r.t.Logf("the leader went after %v; the routes were %v and are %v; %s leads", lasted, before, now, near.Leader())
		return false
	}
	for _, n := range others {
		if lost := r.audience(n).plain.Losses()[resets[n]:]; len(lost) > 0 {
			r.t.Errorf("resets were announced at %s: %+v", n.ID(), lost)
		}
	}
	return true
}

// trial is a network under load, with an audience at every node.
type trial struct {
	*clustertest.Network
	t         *testing.T
	rng       *rand.Rand
	audiences []*audience
	load      *load
	bank      *bank
	settler   *nats.Client // can connect to any broker
	acks      *natsgo.Subscription
	writes    int       // number of writes of the trial itself, apart from the load
	start     uint64    // revision after which each watcher must receive everything, or a report of its loss
	amid      func()    // called once during the last writes
	agreed    time.Time // when the first node reported what told waited for
}

func newTrial(t *testing.T, seed uint64) *trial {
	t.Helper()
	w := clustertest.StartNetwork(t)
	r := &trial{Network: w, t: t, rng: rand.New(rand.NewPCG(seed, 0)), amid: nothing}
	var writers []*nats.Client
	var urls []string
	for _, n := range w.Nodes {
		k := w.Clients[n.ID()]
		r.audiences = append(r.audiences, listen(t, n, k))
		writers = append(writers, clustertest.ClientOn(t, clustertest.LinkConn(t, k)))
		urls = append(urls, n.NATSURL())
	}
	conn := clustertest.Connect(t, strings.Join(urls, ","), nats.ClientConn()...)
	r.settler = clustertest.ClientOn(t, conn)
	var subjects nats.Subjects
	if err := subjects.Check(); err != nil {
		t.Fatal(err)
	}
	var err error
	if r.acks, err = conn.SubscribeSync(subjects.Ack()); err != nil {
		t.Fatal(err)
	}
	for _, a := range r.audiences {
		a.begun()
	}
	r.bank = openBank(t, seed, r.settler)
	for _, n := range w.Nodes {
		r.bank.audit(n.ID(), n)
		r.bank.audit(n.ID(), clustertest.ClientOn(t, clustertest.LinkConn(t, w.Clients[n.ID()])))
	}
	r.load = newLoad(t, seed, writers)
	r.start = r.settle()
	return r
}

// living returns the nodes that were not killed.
func (r *trial) living() (nodes []*node.Node) {
	for _, a := range r.audiences {
		if !a.gone {
			nodes = append(nodes, a.node)
		}
	}
	return nodes
}

// leader waits for a leader, and returns it and the other live nodes.
func (r *trial) leader() (leader *node.Node, others []*node.Node) {
	r.t.Helper()
	leader = clustertest.AwaitLeader(r.t, r.living())
	for _, n := range r.living() {
		if n != leader {
			others = append(others, n)
		}
	}
	r.rng.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	return leader, others
}

// settle waits until a write reaches every subscriber, and returns its revision.
func (r *trial) settle() (revision uint64) {
	r.t.Helper()
	wait.Eventually(r.t, "an event reaches everybody", func() bool {
		if revision = r.write("settle"); revision == 0 {
			return false
		}
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		return !slices.ContainsFunc(r.audiences, func(a *audience) bool { return !a.gone && !a.plain.Hears(ctx, revision) })
	})
	return revision
}

// write puts a new value, so that each write changes the state.
func (r *trial) write(key string) (revision uint64) {
	r.t.Helper()
	r.writes++
	return r.load.write(wait.Bounded(r.t), r.settler, []nats.Operation{{Key: key, Value: fmt.Append(nil, key, r.writes)}})
}

// try starts a fault on a path, and ends it after enough writes and after seen returns.
func (r *trial) try(f fault, p clustertest.Path, seen func()) {
	r.t.Helper()
	began := time.Now()
	r.load.size.Store(int64(f.size)) // long values, if the fault needs full buffers
	f.begin(p)
	if f.size > valueSize {
		r.load.more(largeWrites)
	} else {
		r.load.more(faultWrites)
	}
	seen()
	f.end(p)
	p.Heal()
	r.load.size.Store(valueSize)
	took := time.Since(began)
	r.settle()
	r.t.Logf("%s: for %v, and %v until all watchers had recovered", f.name, took.Round(time.Millisecond), (time.Since(began) - took).Round(time.Millisecond))
}

// stale waits until a watch at a node reports that it is stale.
func (r *trial) stale(n *node.Node) {
	r.t.Helper()
	m := r.audience(n).state
	wait.Eventually(r.t, "a watch at "+n.ID()+" is stale", func() bool { return m.Told(nats.Stale) > m.Told(nats.Fresh) })
}

// cutOff returns a function that waits until the broker has disconnected the subscriber at a node. It asks the
// broker, because the subscriber learns of that much later: a slow link first carries what was on its way.
func (r *trial) cutOff(n *node.Node) func() {
	r.t.Helper()
	id, err := r.audience(n).conn.GetClientID()
	if err != nil {
		r.t.Fatal(err)
	}
	return func() {
		r.t.Helper()
		wait.Eventually(r.t, "the broker of "+n.ID()+" has given up a subscriber", func() bool {
			z, err := clustertest.Inside(n).Broker.Server.(*server.Server).Connz(&server.ConnzOptions{CID: id})
			return err != nil || z.NumConns == 0
		})
	}
}

// fresh waits until the watch reports that it is up to date again.
func (r *trial) fresh(n *node.Node) {
	r.t.Helper()
	m := r.audience(n).state
	wait.Eventually(r.t, "a watch at "+n.ID()+" is fresh", func() bool { return m.Told(nats.Stale) == m.Told(nats.Fresh) })
}

// behind waits until a node lacks some entries of the leader.
func (r *trial) behind(n, leader *node.Node) (seen bool) {
	r.t.Helper()
	return r.whileLeads(leader, n.ID()+" is behind", func() bool { return n.Revision()+largeWrites < leader.Revision() })
}

// brokenRoute returns a function that waits until the leader's broker has closed a route.
func (r *trial) brokenRoute(leader, to *node.Node) func() (seen bool) {
	before := clustertest.Inside(leader).Publishing.Routes()[to.ID()]
	return func() bool {
		r.t.Helper()
		return r.whileLeads(leader, leader.ID()+" has given up its route to "+to.ID(), func() bool { return clustertest.Inside(leader).Publishing.Routes()[to.ID()] != before })
	}
}

// whileLeads waits until a condition is true, and returns true. It returns false if the leader changes
// first, because a pause of the machine can cause an election, which removes the cause of the
// condition.
func (r *trial) whileLeads(leader *node.Node, what string, condition func() bool) (seen bool) {
	r.t.Helper()
	wait.Eventually(r.t, what+", or "+leader.ID()+" does not lead any more", func() bool {
		seen = condition()
		return seen || !clustertest.Inside(leader).Leads()
	})
	return seen
}

// underLeader calls do with the leader and another node. If the leader changes before do has seen its
// effect, it calls do again with the next leader.
func (r *trial) underLeader(do func(leader, other *node.Node) (seen bool)) {
	r.t.Helper()
	for range clustertest.Attempts {
		leader, others := r.leader()
		if do(leader, others[0]) {
			return
		}
		r.t.Logf("%s did not lead for long enough", leader.ID())
	}
	r.t.Fatalf("no leader stayed until a fault was seen, %d times: this machine pauses too often", clustertest.Attempts)
}

// newLeader waits until another node leads.
func (r *trial) newLeader(old *node.Node) {
	r.t.Helper()
	wait.Eventually(r.t, "another node leads", func() bool {
		return slices.ContainsFunc(r.Nodes, func(n *node.Node) bool {
			return n != old && clustertest.Inside(n).Leads()
		})
	})
}

// told waits until every node reports that it has all events up to a revision, or was told of their
// loss. It returns the revision of the last write after that.
func (r *trial) told(last uint64) uint64 {
	r.t.Helper()
	ctx := wait.Bounded(r.t)
	has := make(map[string]bool)
	r.agreed = time.Time{}
	for _, n := range r.living() {
		for !has[n.ID()] {
			m, err := r.acks.NextMsgWithContext(ctx)
			if err != nil {
				r.t.Fatalf("%s does not acknowledge everything up to %d: %v", n.ID(), last, err)
			}
			a, err := protocol.DecodeAck(m)
			if err != nil {
				r.t.Fatal(err)
			}
			has[a.Node] = a.Received >= last && a.Lost == nil
			if has[a.Node] && r.agreed.IsZero() {
				r.agreed = time.Now()
			}
		}
	}
	return r.settle()
}

func nothing() {}

// lastWrites changes each repeatedly changed key once more, and returns the last revision. A raw watch
// notices a loss with the next event of the key. If a connection breaks at that moment and this event
// is lost, too, the key gets one more.
func (r *trial) lastWrites() (last uint64) {
	r.t.Helper()
	var keys []string
	for i := range r.Nodes {
		for j := range writtenKeys {
			keys = append(keys, keyOf(i, j))
		}
	}
	for range int(wait.Patience / time.Second) {
		for i, key := range keys {
			if i == writtenKeys {
				r.amid()
				r.amid = nothing
			}
			wait.Eventually(r.t, "a last write is acknowledged", func() bool {
				last = r.write(key)
				return last != 0
			})
		}
		for written := time.Now(); time.Since(written) < time.Second; time.Sleep(5 * time.Millisecond) {
			if keys = r.unseen(last, keys); len(keys) == 0 {
				return last
			}
		}
	}
	r.t.Fatalf("a raw watch lacks the last event of %q, however often there is another one", keys)
	return 0
}

// unseen returns the keys whose last event a raw watch has not received. last is an acknowledged
// revision.
func (r *trial) unseen(last uint64, keys []string) (lacking []string) {
	living := r.living()
	within := r.audience(living[0]).within
	if !within.reached(last) {
		return keys
	}
	newest := make(map[string]uint64)
	for _, e := range within.all() {
		newest[e.Key] = e.Revision
	}
	for _, key := range keys {
		if slices.ContainsFunc(living, func(n *node.Node) bool { return !r.audience(n).raw.Reached(newest[key]) }) {
			lacking = append(lacking, key)
		}
	}
	return lacking
}

// judge ends the load, and compares what each watcher received with what was committed.
func (r *trial) judge() {
	r.t.Helper()
	r.load.finish()
	r.bank.close()
	r.settle()
	last := r.lastWrites()
	began := time.Now()
	last = r.told(last)
	leader, _ := r.leader()
	for _, m := range leader.Members() { // otherwise faults would miss the connections between nodes
		if m.ID != leader.ID() && m.Raft != r.Raft[leader.ID()+"-"+m.ID].Addr() {
			r.t.Errorf("%s reaches %s at %s now, past its link", leader.ID(), m.ID, m.Raft)
		}
	}
	want := clustertest.KeysOf(r.t, leader, ">")
	for _, a := range r.audiences {
		a.got(last, want)
		if !a.gone {
			r.bank.balanced(a.node.ID(), want)
		}
	}
	r.t.Logf("checked the sum in %d states of mirrors", r.bank.audits.Load())
	r.t.Logf("%d writes, up to revision %d; all equal after %v", r.load.count(), last, time.Since(began))

	committed := r.audience(leader).within.all()
	log := fanouttest.NewLog()
	log.Commit(committed...)
	if err := log.Err(); err != nil {
		r.t.Fatal(err)
	}
	r.load.check(committed)
	if got := log.State(last, clustertest.FilterOf(r.t, ">")); len(got) != len(want) {
		r.t.Errorf("%d keys were committed; the store has %d", len(got), len(want))
	} else {
		for key, e := range got {
			if want[key] != string(e.Value) {
				r.t.Errorf("%q was committed of %s; the store has %q", e.Value, key, want[key])
			}
		}
	}
	for _, a := range r.audiences {
		a.check(log, r.start, last)
	}
}

func (r *trial) audience(n *node.Node) *audience { return r.audiences[slices.Index(r.Nodes, n)] }
