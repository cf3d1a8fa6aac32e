package membership

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// MeetPath is where a node receives a peer's [transport.Process] on its Raft port, and responds
// with its own.
const MeetPath = "/v1/meet"

const (
	meetPeriod   = 500 * time.Millisecond // between the queries of a node without a leader
	maxMeetBytes = 1 << 20
)

// ServeMeet serves [MeetPath].
func (m *Members) ServeMeet(w http.ResponseWriter, r *http.Request) {
	var peer transport.Process
	if json.NewDecoder(http.MaxBytesReader(w, r.Body, maxMeetBytes)).Decode(&peer) != nil {
		body, status := errs.ToHTTP(fmt.Errorf("%w: only nodes send this request", errs.ErrBadMember))
		errs.WriteJSON(w, status, body)
		return
	}
	errs.WriteJSON(w, http.StatusOK, m.consensus.Auth.Describe())
	m.consensus.Auth.Meet(peer, transport.QueriedByPeer)
}

// meetMembers checks that the members still belong to this node's cluster: all of them at the
// start, and later the voters whenever there is no leader. Raft's own connections would be too late
// for a node that returns after a recovery, and a non-voter opens none.
func (m *Members) meetMembers(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	met := make(chan struct{})
	wg.Go(func() { m.endFirstCheck(ctx, met) })
	m.checkPeerClusters(ctx, m.servers())
	close(met)
	for lifecycle.Tick(ctx, meetPeriod) {
		if m.consensus.Leader() != "" {
			m.consensus.Auth.Caller.Store(nil)
			continue
		}
		m.checkPeerClusters(ctx, slices.DeleteFunc(m.servers(), func(s raft.Server) bool { return s.Suffrage != raft.Voter }))
	}
}

// endFirstCheck lets this node stand for election and serve once it has met all members, or follows
// a leader, which has done the same. The first election takes up to two election timeouts anyway,
// so a silent member delays it only a little.
func (m *Members) endFirstCheck(ctx context.Context, met <-chan struct{}) {
	if m.mayBeOnWrongHost() {
		listen(ctx, m.options.AwaitCallers, func() bool { return false })
	}
	var over bool
	for left := min(3*m.options.ElectionTimeout, probeTimeout); left > 0 && !over; left -= consensus.LeaderPoll {
		select {
		case <-met:
			over = true
		case <-time.After(consensus.LeaderPoll):
			leader := m.consensus.Leader()
			over = leader != "" && leader != m.options.ID
		}
	}
	if m.life.Err() == nil && ctx.Err() == nil {
		m.consensus.EndCheck()
	}
}

// mayBeOnWrongHost reports whether the data directory is that of a single node with another
// address. Such a node has nobody to query, and has to wait for the cluster that expects a member
// here.
func (m *Members) mayBeOnWrongHost() bool {
	servers := m.servers()
	return m.consensus.ClusterCheckPending() && len(servers) == 1 && servers[0].Address != m.consensus.Address()
}

// checkPeerClusters queries the other servers concurrently. A removed node must not affect what now
// runs at their addresses. For the same reason, it skips those that only Options.Peers lists.
func (m *Members) checkPeerClusters(ctx context.Context, servers []raft.Server) {
	if _, member := m.Member(m.options.ID); !member || m.Removed.Load() || m.life.Err() != nil {
		return
	}
	var wg sync.WaitGroup
	for _, s := range servers {
		if s.ID == m.self() {
			continue
		}
		wg.Go(func() {
			for m.consensus.Auth.Meet(m.describePeer(ctx, string(s.Address)), transport.QueriedPeer) &&
				m.consensus.ClusterCheckPending() && m.life.Err() == nil && timing.Sleep(ctx, joinPoll) {
			}
		})
	}
	wg.Wait()
}

// describePeer presents this node to the one at a Raft address. It returns that node's description,
// which is empty if it sent none.
func (m *Members) describePeer(ctx context.Context, at string) (peer transport.Process) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	self := m.consensus.Auth.Describe()
	self.At = string(m.consensus.Address())
	if err := m.consensus.Peers.Call(ctx, at, http.MethodPost, MeetPath, self, &peer); err != nil {
		return transport.Process{}
	}
	peer.At = at
	return peer
}

// ClusterMismatch returns which cluster expects a member at this node's address, and what to do. It
// returns "" if none has dialed this node, or if that cluster has no better claim than the one in
// the data directory.
func (m *Members) ClusterMismatch() string {
	caller := m.consensus.Auth.Caller.Load()
	if caller == nil {
		return ""
	}
	directory := "is empty"
	if own := m.ClusterID(); own != "" {
		if own == caller.Cluster || caller.Standing == nil || !caller.Standing.HasLeader {
			return ""
		}
		directory = "belongs to cluster " + own
	}
	return fmt.Sprintf("this data directory %s, but %s at %s belongs to cluster %s, which has a member at this address; %s",
		directory, caller.Node, caller.At, caller.Cluster, caller.Remedy(m.options.ID))
}

// listen waits for d, or until heard returns true. It sleeps in steps, so that time in which the
// process is paused or gets no CPU does not count.
func listen(ctx context.Context, d time.Duration, heard func() bool) {
	const step = 50 * time.Millisecond
	for left := d; left > 0 && !heard() && timing.Sleep(ctx, min(left, step)); left -= step {
	}
}
