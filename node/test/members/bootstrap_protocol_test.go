package members_test

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// bootstrapSim simulates bootstrapping without disks or connections. Nodes query, decide and store
// in steps, which are randomly interleaved with kills, starts and disk losses.
type bootstrapSim struct {
	t     *testing.T
	rand  *rand.Rand
	peers []string
	nodes map[string]*simNode
	disks int
}

// simNode is a simulated node. directory and recorded are on its disk; a kill loses the other
// fields.
type simNode struct {
	directory     string
	recorded      map[string]string
	bootstrap     membership.Bootstrap
	needsOperator bool
	step          func() (struct{}, bool) // nil while the node is stopped
	kill          func()
}

func newBootstrapSim(t *testing.T, seed uint64) *bootstrapSim {
	f := &bootstrapSim{t: t, rand: rand.New(rand.NewPCG(seed, 0)), nodes: make(map[string]*simNode)}
	for i := range 3 {
		id := fmt.Sprintf("n%d", i+1)
		f.peers = append(f.peers, id)
		f.nodes[id] = &simNode{directory: f.disk()}
	}
	return f
}

func (f *bootstrapSim) disk() string {
	f.disks++
	return fmt.Sprintf("disk-%d", f.disks)
}

func (f *bootstrapSim) start(id string) {
	c := f.nodes[id]
	c.bootstrap, c.needsOperator = membership.Bootstrap{Peers: f.peers}, false
	c.step, c.kill = iter.Pull(f.run(id, c))
}

// run simulates Members.bootstrap. At each yield, other nodes can run or this one can be killed.
func (f *bootstrapSim) run(id string, c *simNode) iter.Seq[struct{}] {
	return func(yield func(struct{}) bool) {
		for c.recorded == nil {
			answers := make(map[string]membership.Introduction)
			for _, i := range f.rand.Perm(len(f.peers)) {
				if !yield(struct{}{}) {
					return
				}
				if peer := f.nodes[f.peers[i]]; f.peers[i] != id && peer.step != nil {
					answers[f.peers[i]] = peer.introduce(f.peers[i])
				}
			}
			d := c.bootstrap.Decide(datadir.Identity{Node: id, Directory: c.directory}, answers, nil)
			if !yield(struct{}{}) {
				return
			}
			c.needsOperator = d.NeedsOperator
			if d.InitialMembers != nil {
				c.recorded = d.InitialMembers
			} else {
				c.bootstrap.Directories = d.Propose
			}
		}
		for yield(struct{}{}) {
		}
	}
}

func (c *simNode) introduce(id string) membership.Introduction {
	i := membership.Introduction{ID: id, Directory: c.directory, InitialMembers: c.recorded}
	if c.recorded != nil {
		i.InCluster, i.Cluster = true, datadir.DeriveClusterID(c.recorded)
	} else {
		i.Bootstrap = &c.bootstrap
	}
	return i
}

// stop kills a node. If disk is true, the node also loses its disk.
func (f *bootstrapSim) stop(id string, disk bool) {
	c := f.nodes[id]
	if c.step != nil {
		c.kill()
	}
	next := &simNode{directory: c.directory, recorded: c.recorded}
	if disk {
		next = &simNode{directory: f.disk()}
	}
	f.nodes[id] = next
}

// agree checks that all remaining disks that bootstrapped a cluster bootstrapped the same one.
func (f *bootstrapSim) agree() (cluster map[string]string) {
	f.t.Helper()
	for _, id := range f.peers {
		switch recorded := f.nodes[id].recorded; {
		case recorded == nil:
		case cluster == nil:
			cluster = recorded
		case !maps.Equal(cluster, recorded):
			f.t.Fatalf("two clusters were bootstrapped: of %v, and of %v", cluster, recorded)
		}
	}
	return cluster
}

// TestBootstrapProtocol bootstraps clusters while nodes are killed and lose their disks at random.
// There is never more than one cluster, and every eligible disk eventually belongs to it.
func TestBootstrapProtocol(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	t.Parallel()
	for seed := range uint64(3000) {
		f := newBootstrapSim(t, seed)
		for range f.rand.IntN(300) {
			id := f.peers[f.rand.IntN(len(f.peers))]
			switch c := f.nodes[id]; {
			case c.step == nil:
				if f.rand.IntN(5) == 0 {
					f.start(id)
				}
			case f.rand.IntN(40) == 0:
				f.stop(id, f.rand.IntN(2) == 0)
			default:
				c.step()
			}
			f.agree()
		}
		for _, id := range f.peers {
			if f.nodes[id].step == nil {
				f.start(id)
			}
		}
		for range 40 * len(f.peers) {
			for _, id := range f.peers {
				f.nodes[id].step()
			}
		}
		cluster := f.agree()
		if cluster == nil {
			t.Fatalf("seed %d: no cluster was bootstrapped, although all nodes are running", seed)
		}
		for _, id := range f.peers {
			c := f.nodes[id]
			if member := cluster[id] == c.directory; member != (c.recorded != nil) || !member && !c.needsOperator {
				t.Errorf("seed %d: %s with directory %s bootstrapped %v, but the cluster consists of %v; needs an operator = %v", seed, id, c.directory, c.recorded, cluster, c.needsOperator)
			}
			c.kill()
		}
		if t.Failed() {
			return
		}
	}
}

// TestBootstrapReportsWhyItWaits: a node that cannot bootstrap reports why, and names the node that
// is responsible.
func TestBootstrapReportsWhyItWaits(t *testing.T) {
	t.Parallel()
	peers := []string{"n1", "n2", "n3"}
	waits := func(id string, peers ...string) membership.Introduction {
		return membership.Introduction{ID: id, Directory: id, Bootstrap: &membership.Bootstrap{Peers: peers}}
	}
	for _, c := range []struct {
		name   string
		answer membership.Introduction
		want   []string
	}{
		{"another node there", membership.Introduction{ID: "n3"}, []string{"n2", "is n3", "--peers"}},
		{"a member of a cluster", membership.Introduction{ID: "n2", Cluster: "c", InCluster: true, Directory: "n2"}, []string{"empty", "n2 already belongs to a cluster", "watchcast remove n1", "--join"}},
		{"a cluster without this node", membership.Introduction{ID: "n2", Cluster: "c", Members: []string{"n2", "n3"}}, []string{"n2 belongs to a cluster", "does not have n1 as a member", "--join"}},
		{"an initial member that lost this disk", membership.Introduction{ID: "n2", Cluster: "c", Directory: "n2", InitialMembers: map[string]string{"n1": "lost"}}, []string{"empty", "n2 already belongs to a cluster"}},
		{"one that joins", membership.Introduction{ID: "n2", Directory: "n2"}, []string{"n2", "--join"}},
		{"other peers", waits("n2", "n1", "n2"), []string{"n2", "for n1, n2,", "n1, n2, n3"}},
		{"one is away", waits("n2", peers...), []string{"not reached yet: n3 (n3: refused)"}},
	} {
		d := membership.Bootstrap{Peers: peers}.Decide(datadir.Identity{Node: "n1", Directory: "n1"},
			map[string]membership.Introduction{"n2": c.answer}, map[string]error{"n3": errors.New("refused")})
		if d.InitialMembers != nil || d.Propose != nil {
			t.Errorf("%s: initial members = %v and proposal = %v, want neither", c.name, d.InitialMembers, d.Propose)
		}
		why := errors.New(d.Why)
		errstest.OneLine(t, why, why, c.want...)
	}
}
