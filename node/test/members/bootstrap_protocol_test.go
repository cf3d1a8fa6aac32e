package members_test

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"testing"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs/errstest"
	"github.com/watchcast/watchcast/node/internal/membership"
)

// founders simulates the founding of a cluster without disks and connections. Nodes ask, decide and
// store in steps. The steps are mixed at random with kills, starts and lost disks.
type founders struct {
	t     *testing.T
	rand  *rand.Rand
	peers []string
	nodes map[string]*candidate
	disks int
}

// candidate is a simulated node. The fields directory and noted are its disk; a kill loses the others.
type candidate struct {
	directory string
	noted     map[string]string
	said      membership.Bootstrap
	help      bool
	step      func() (struct{}, bool) // nil while the node is stopped
	kill      func()
}

func newFounders(t *testing.T, seed uint64) *founders {
	f := &founders{t: t, rand: rand.New(rand.NewPCG(seed, 0)), nodes: make(map[string]*candidate)}
	for i := range 3 {
		id := fmt.Sprintf("n%d", i+1)
		f.peers = append(f.peers, id)
		f.nodes[id] = &candidate{directory: f.disk()}
	}
	return f
}

func (f *founders) disk() string {
	f.disks++
	return fmt.Sprintf("disk-%d", f.disks)
}

func (f *founders) start(id string) {
	c := f.nodes[id]
	c.said, c.help = membership.Bootstrap{Peers: f.peers}, false
	c.step, c.kill = iter.Pull(f.run(id, c))
}

// run simulates Members.found. At each yield other nodes can continue, or the node can be killed.
func (f *founders) run(id string, c *candidate) iter.Seq[struct{}] {
	return func(yield func(struct{}) bool) {
		for c.noted == nil {
			answers := make(map[string]membership.Introduction)
			for _, i := range f.rand.Perm(len(f.peers)) {
				if !yield(struct{}{}) {
					return
				}
				if peer := f.nodes[f.peers[i]]; f.peers[i] != id && peer.step != nil {
					answers[f.peers[i]] = peer.introduce(f.peers[i])
				}
			}
			d := c.said.Decide(datadir.Identity{Node: id, Directory: c.directory}, answers, nil)
			if !yield(struct{}{}) {
				return
			}
			c.help = d.NeedsOperator
			if d.InitialMembers != nil {
				c.noted = d.InitialMembers
			} else {
				c.said.Directories = d.Propose
			}
		}
		for yield(struct{}{}) {
		}
	}
}

func (c *candidate) introduce(id string) membership.Introduction {
	i := membership.Introduction{ID: id, Directory: c.directory, InitialMembers: c.noted}
	if c.noted != nil {
		i.InCluster, i.Cluster = true, datadir.DeriveClusterID(c.noted)
	} else {
		i.Bootstrap = &c.said
	}
	return i
}

// stop kills a node. With disk it also loses its disk.
func (f *founders) stop(id string, disk bool) {
	c := f.nodes[id]
	if c.step != nil {
		c.kill()
	}
	next := &candidate{directory: c.directory, noted: c.noted}
	if disk {
		next = &candidate{directory: f.disk()}
	}
	f.nodes[id] = next
}

// agree checks that all remaining disks have founded the same cluster, if any.
func (f *founders) agree() (founded map[string]string) {
	f.t.Helper()
	for _, id := range f.peers {
		switch noted := f.nodes[id].noted; {
		case noted == nil:
		case founded == nil:
			founded = noted
		case !maps.Equal(founded, noted):
			f.t.Fatalf("two clusters are founded: of %v, and of %v", founded, noted)
		}
	}
	return founded
}

// TestFoundingProtocol founds clusters while nodes are killed and lose their disks at any time. There
// is never more than one cluster, and in the end all disks that may belong to it do.
func TestFoundingProtocol(t *testing.T) {
	t.Parallel()
	for seed := range uint64(3000) {
		f := newFounders(t, seed)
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
		founded := f.agree()
		if founded == nil {
			t.Fatalf("seed %d: no cluster was founded, although all nodes run", seed)
		}
		for _, id := range f.peers {
			c := f.nodes[id]
			if member := founded[id] == c.directory; member != (c.noted != nil) || !member && !c.help {
				t.Errorf("seed %d: %s with directory %s has founded %v, and the cluster has %v; the node asks for help: %v", seed, id, c.directory, c.noted, founded, c.help)
			}
			c.kill()
		}
		if t.Failed() {
			return
		}
	}
}

// TestFoundingReasons: a node that cannot found a cluster reports why, and which node is concerned.
func TestFoundingReasons(t *testing.T) {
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
		{"a founder that lost this disk", membership.Introduction{ID: "n2", Cluster: "c", Directory: "n2", InitialMembers: map[string]string{"n1": "lost"}}, []string{"empty", "n2 already belongs to a cluster"}},
		{"one that joins", membership.Introduction{ID: "n2", Directory: "n2"}, []string{"n2", "--join"}},
		{"other peers", waits("n2", "n1", "n2"), []string{"n2", "for n1, n2,", "n1, n2, n3"}},
		{"one is away", waits("n2", peers...), []string{"not reached yet: n3 (n3: refused)"}},
	} {
		d := membership.Bootstrap{Peers: peers}.Decide(datadir.Identity{Node: "n1", Directory: "n1"}, map[string]membership.Introduction{"n2": c.answer}, map[string]error{"n3": errors.New("refused")})
		if d.InitialMembers != nil || d.Propose != nil {
			t.Errorf("%s: it decides for %v, and proposes %v", c.name, d.InitialMembers, d.Propose)
		}
		why := errors.New(d.Why)
		errstest.OneLine(t, why, why, c.want...)
	}
}
