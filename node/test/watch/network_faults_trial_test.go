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

	"github.com/watchcast/watchcast/internal/testing/fanouttest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// trial is a network under load, with an audience at every node.
type trial struct {
	*clustertest.Network
	t         *testing.T
	rng       *rand.Rand
	audiences []*audience
	load      *load
	bank      *bank
	settler   *nats.Client // can connect to any NATS server
	acks      *natsgo.Subscription
	writes    int       // the trial's own writes, not counting the load
	start     uint64    // revision after which each watcher must receive everything, or a report of its loss
	amid      func()    // called once during the last writes
	agreed    time.Time // when the first node reported the revision that told waited for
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

// cutOff returns a function that waits until the NATS server has disconnected the subscriber at a
// node. It queries the server, because the subscriber finds out much later: a slow link first
// delivers what was in flight.
func (r *trial) cutOff(n *node.Node) func() {
	r.t.Helper()
	id, err := r.audience(n).conn.GetClientID()
	if err != nil {
		r.t.Fatal(err)
	}
	return func() {
		r.t.Helper()
		wait.Eventually(r.t, "the broker of "+n.ID()+" has given up a subscriber", func() bool {
			z, err := clustertest.Inside(n).Broker.Server().(*server.Server).Connz(&server.ConnzOptions{CID: id})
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

// brokenRoute returns a function that waits until the leader's NATS server has closed a route.
func (r *trial) brokenRoute(leader, to *node.Node) func() (seen bool) {
	before := clustertest.Inside(leader).Publishing.Routes()[to.ID()]
	return func() bool {
		r.t.Helper()
		return r.whileLeads(leader, leader.ID()+" has given up its route to "+to.ID(), func() bool { return clustertest.Inside(leader).Publishing.Routes()[to.ID()] != before })
	}
}

// whileLeads waits until a condition holds, and returns true. It returns false if the leader
// changes first, because a pause on the host can cause an election, which removes the cause of the
// condition.
func (r *trial) whileLeads(leader *node.Node, what string, condition func() bool) (seen bool) {
	r.t.Helper()
	wait.Eventually(r.t, what+", or "+leader.ID()+" does not lead any more", func() bool {
		seen = condition()
		return seen || !clustertest.Inside(leader).Leads()
	})
	return seen
}

// underLeader calls do with the leader and another node. If the leader changes before do has seen
// its effect, it calls do again with the next leader.
func (r *trial) underLeader(do func(leader, other *node.Node) (seen bool)) {
	r.t.Helper()
	for range clustertest.Attempts {
		leader, others := r.leader()
		if do(leader, others[0]) {
			return
		}
		r.t.Logf("%s did not lead for long enough", leader.ID())
	}
	r.t.Fatalf("the leader changed before the fault took effect in all %d attempts; the host pauses too often", clustertest.Attempts)
}

// newLeader waits until another node is the leader.
func (r *trial) newLeader(old *node.Node) {
	r.t.Helper()
	wait.Eventually(r.t, "another node becomes the leader", func() bool {
		return slices.ContainsFunc(r.Nodes, func(n *node.Node) bool {
			return n != old && clustertest.Inside(n).Leads()
		})
	})
}

// told waits until every node reports that it has all events up to a revision, or was notified of
// their loss. It returns the revision of the last write after that.
func (r *trial) told(last uint64) uint64 {
	r.t.Helper()
	ctx := wait.Bounded(r.t)
	has := make(map[string]bool)
	r.agreed = time.Time{}
	for _, n := range r.living() {
		for !has[n.ID()] {
			m, err := r.acks.NextMsgWithContext(ctx)
			if err != nil {
				r.t.Fatalf("%s did not acknowledge everything up to %d: %v", n.ID(), last, err)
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

// lastWrites changes each repeatedly changed key once more, and returns the last revision. A raw
// watch detects a loss from the key's next event. If a connection breaks at that moment and loses
// this event too, the key is written again.
func (r *trial) lastWrites() (last uint64) {
	r.t.Helper()
	var keys []string
	for i := range r.Nodes {
		for j := range writtenKeys {
			keys = append(keys, keyOf(i, j))
		}
	}
	for range int(wait.Timeout / time.Second) {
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
	r.t.Fatalf("a raw watch still lacks the last event of %q after repeated writes", keys)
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

// judge stops the load, and compares what each watcher received with what was committed.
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
			r.t.Errorf("%s now reaches %s at %s, bypassing the test's link", leader.ID(), m.ID, m.Raft)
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
				r.t.Errorf("%q was committed for %s, but the store has %q", e.Value, key, want[key])
			}
		}
	}
	for _, a := range r.audiences {
		a.check(log, r.start, last)
		a.claims.check(committed)
		for _, replayer := range a.replayers {
			replayer.check(committed, a.gone)
		}
	}
}

func (r *trial) audience(n *node.Node) *audience { return r.audiences[slices.Index(r.Nodes, n)] }
