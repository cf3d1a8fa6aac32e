package membership

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

const (
	minBootstrapPause = 50 * time.Millisecond // between rounds of queries
	maxBootstrapPause = time.Second           // after rounds that changed nothing
)

// bootstrap creates the cluster together with the other initial members in Options.Peers. It waits
// for them indefinitely.
func (m *Members) bootstrap(ctx context.Context) {
	m.listenFirst(ctx)
	m.rejectAfter(m.options.ChangeTimeout) // the other initial members may be about to start
	wait := minBootstrapPause
	for {
		own := *m.Bootstrapping.Load()
		otherLeader := m.OtherLeader.Load() // read before the queries, which show if it leads this node's new cluster
		answers, failed := m.queryInitialMembers(ctx)
		d := own.Decide(m.consensus.Auth.Self.Get(), answers, failed)
		if ctx.Err() != nil {
			return
		}
		if self := answers[m.options.ID]; self.ID == m.options.ID && self.Directory != m.consensus.Auth.Self.Get().Directory {
			m.life.Fail(fmt.Errorf("%w, %s, at %s; stop one of the two, or assign it a unique ID", errs.ErrSameID, self.ID, m.options.Peers[self.ID]))
			return
		}
		if len(m.options.AutoJoin) > 0 {
			s := m.survey(ctx)
			if s.mustJoin(m.consensus.Auth.Self.Get()) {
				m.stopListening(nil)
				m.autoJoin(ctx)
				return
			}
			if why := s.obstacle(); d.Propose != nil && why != "" {
				d = decision{Why: why}
			}
		}
		if d.ignores(m.consensus.Auth.Caller.Load()) {
			d = decision{NeedsOperator: true, Why: m.ClusterMismatch() + "; to bootstrap a new cluster, stop all nodes of that one, and restart this node"}
		}
		if err := m.options.Formats.check(answers); err != nil && (d.Propose != nil || d.InitialMembers != nil) {
			d = decision{NeedsOperator: true, Why: errs.Text(err)}
		}
		if why := mixedAccess(answers); why != "" && (d.Propose != nil || d.InitialMembers != nil) {
			d = decision{NeedsOperator: true, Why: why}
		}
		if d.InitialMembers != nil {
			m.stopListening(serversOf(d.InitialMembers, answers))
			m.createCluster(d.InitialMembers)
			return
		}
		switch {
		case d.Propose != nil && otherLeader != nil:
			m.life.Fail(fmt.Errorf("%w for requests: this data directory is empty, and another cluster, led by %s, uses the same subjects on these NATS servers; "+
				"if this node is a member whose disk is not mounted, mount it; to add it, pass --join; "+
				"to bootstrap a new cluster, correct --nats-url or --join-routes, or use different subjects (--watch-root and --kv-root)", errs.ErrListen, *otherLeader))
			return
		case d.Propose != nil && m.OtherLeader.Load() != nil:
			continue
		}
		m.Bootstrapping.Store(&Bootstrap{own.Peers, d.Propose})
		if before := m.Waiting.Swap(&d.Why); before == nil || *before != d.Why {
			wait = minBootstrapPause
			if d.NeedsOperator { // other reasons are logged periodically while the node is not ready
				m.rejectAfter(0)
				m.log.Warn(d.Why)
			}
		}
		timing.Sleep(ctx, wait)
		if d.Propose == nil {
			wait = min(2*wait, maxBootstrapPause)
		}
	}
}

// listenFirst waits for Options.ListenFirst, unless another cluster dials this node or its leader
// is heard on the same NATS servers.
func (m *Members) listenFirst(ctx context.Context) {
	heard := func() bool { return m.OtherLeader.Load() != nil || m.consensus.Auth.Caller.Load() != nil }
	listen(ctx, m.options.ListenFirst, heard)
	m.listenOnNewRoute(ctx, heard)
}

// listenOnNewRoute is [listen] for a beacon over the newest route. Once there is a route to a
// leader's server, its beacon arrives within three fifths of Options.AwaitBeacons.
func (m *Members) listenOnNewRoute(ctx context.Context, heard func() bool) {
	if newest := m.host.NewestRoute(); !newest.IsZero() {
		listen(ctx, time.Until(newest.Add(m.options.AwaitBeacons*3/5)), heard)
	}
}

// queryInitialMembers queries the address of every initial member, including this node's own. It
// returns the responses and the errors by node ID.
func (m *Members) queryInitialMembers(ctx context.Context) (answers map[string]Introduction, failed map[string]error) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	answers, failed = make(map[string]Introduction), make(map[string]error)
	var mu sync.Mutex
	var wg sync.WaitGroup
	for id, address := range m.options.Peers {
		wg.Go(func() {
			var peer Introduction
			err := m.consensus.Peers.Get(ctx, address, IdentityPath, &peer)
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				failed[id] = err
				return
			}
			answers[id] = peer
		})
	}
	wg.Wait()
	return answers, failed
}

// serversOf returns the IDs of the initial members' NATS servers, given their data directories.
func serversOf(directories map[string]string, answers map[string]Introduction) (ids []string) {
	for id, peer := range answers {
		if peer.Directory == directories[id] {
			ids = append(ids, peer.Server)
		}
	}
	return ids
}

func (m *Members) createCluster(initial map[string]string) {
	m.recordServed(m.options.Places)
	switch err := m.consensus.Bootstrap(initial); {
	case errors.Is(err, raft.ErrRaftShutdown):
		return // the caller that shut Raft down knows the reason
	case err != nil:
		m.life.Fail(m.options.Dir.WriteFailed(err))
		return
	}
	m.warnIfTwoVoters(len(initial))
	m.Waiting.Store(nil)
	m.Bootstrapping.Store(nil)
}

// Bootstrap is the state that a node shows the other initial members while it waits to bootstrap
// with them.
type Bootstrap struct {
	Peers       []string          `json:"peers"`                 // IDs of all initial members, sorted
	Directories map[string]string `json:"directories,omitempty"` // the proposal: each initial member's data directory, by node ID
}

// decision is a node's next step after a round of queries. At most one of InitialMembers and
// Propose is set.
type decision struct {
	InitialMembers map[string]string // bootstrap with these data directories
	Propose        map[string]string // propose these to the others
	Why            string            // why the node is waiting
	NeedsOperator  bool              // only an operator can end the wait
}

// ignores reports whether d would bootstrap a cluster other than that of caller, which has dialed
// this node and may be nil.
func (d decision) ignores(caller *transport.Process) bool {
	forming := d.InitialMembers
	if forming == nil {
		forming = d.Propose
	}
	return caller != nil && forming != nil && caller.Cluster != datadir.DeriveClusterID(forming)
}

// Decide returns the next step after a round of queries. The initial members agree once they all
// propose the same data directories. The queries must have been sent after this node published its
// own proposal, b; otherwise two nodes could each proceed with a different proposal. failed holds
// the errors of the nodes that did not respond.
func (b Bootstrap) Decide(self datadir.Identity, answers map[string]Introduction, failed map[string]error) decision {
	wait := func(format string, a ...any) decision {
		return decision{Why: fmt.Sprintf(format, a...), NeedsOperator: true}
	}
	all := map[string]string{self.Node: self.Directory}
	agreed, recorded := true, map[string]string(nil)
	var silent, waiting []string // nodes that did not respond; nodes without a proposal yet
	for _, id := range b.Peers {
		peer, answered := answers[id]
		switch {
		case id == self.Node:
			continue
		case !answered:
			silent = append(silent, id)
			continue
		case peer.ID != id:
			return wait("the node at the address of %s is %s; correct the addresses in --peers", id, peer.ID)
		case peer.InitialMembers[self.Node] == self.Directory:
			if recorded != nil && !maps.Equal(recorded, peer.InitialMembers) {
				return wait("%s and another node have bootstrapped different clusters with this data directory; one of the two is running on an old copy of its data directory", id)
			}
			recorded = peer.InitialMembers
			continue
		}
		all[id] = peer.Directory
		agreed = agreed && peer.Bootstrap != nil && maps.Equal(peer.Bootstrap.Directories, b.Directories)
		if peer.Bootstrap != nil && peer.Bootstrap.Directories == nil {
			waiting = append(waiting, id)
		}
	}
	if recorded != nil {
		return decision{InitialMembers: recorded}
	}
	for _, id := range b.Peers {
		peer, answered := answers[id]
		switch {
		case !answered:
		case peer.InCluster || peer.Cluster != "" || peer.InitialMembers != nil:
			if peer.Members != nil && !slices.Contains(peer.Members, self.Node) {
				return wait("this data directory is empty, and %[1]s belongs to a cluster that does not have %[2]s as a member; to add %[2]s to that cluster, start it with --raft and --join instead of --peers", id, self.Node)
			}
			return wait("this data directory is empty, and %s already belongs to a cluster; %s", id, peer.remedy(self.Node))
		case peer.Bootstrap == nil:
			return wait("%s was started with --join, and this node with --peers; start both with the same flag", id)
		case !slices.Equal(peer.Bootstrap.Peers, b.Peers):
			return wait("%s was started with --peers for %s, and this node for %s; start all with the same --peers", id, strings.Join(peer.Bootstrap.Peers, ", "), strings.Join(b.Peers, ", "))
		}
	}
	switch {
	case len(silent) > 0:
		return decision{Why: fmt.Sprintf("waiting to bootstrap the cluster until all --peers are running; not reached yet: %s (%s: %v)", strings.Join(silent, ", "), silent[0], failed[silent[0]])}
	case agreed && maps.Equal(all, b.Directories):
		return decision{InitialMembers: all}
	case len(waiting) > 0:
		return decision{Propose: all, Why: fmt.Sprintf("waiting to bootstrap the cluster until every node can reach all --peers; still waiting for: %s; their logs show why", strings.Join(waiting, ", "))}
	}
	return decision{Propose: all, Why: "bootstrapping the cluster"}
}
