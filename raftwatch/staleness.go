package raftwatch

import (
	"context"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/kverr"
)

const (
	leaderPollInterval = 100 * time.Millisecond
	// minElectionTime is how long a node may have no leader in any case, so that an ordinary
	// failover makes nothing stale.
	minElectionTime = time.Second
	// maxReplicationPause is just above the longest that a leader waits before it retries a
	// follower. The pause doubles with each failure, so it is also no longer than the outage.
	maxReplicationPause = 11 * time.Second
)

var (
	errNoLeader   = kverr.New("raftwatch: this node has no leader; is it connected to a quorum of the nodes?", kverr.ErrUnavailable)
	errCatchingUp = kverr.New("raftwatch: this node has a leader again, and is catching up", kverr.ErrUnavailable)
)

// reportStaleness marks the watchers as stale during each outage, from when the machine has its
// Raft until ctx ends.
func (m *Machine) reportStaleness(ctx context.Context) {
	var r *raft.Raft
	select {
	case r = <-m.attached:
	case <-ctx.Done():
		return
	}
	o := outage{lastLeader: time.Now()}
	for timing.Sleep(ctx, leaderPollInterval) {
		before := o.why
		o.update(r)
		if o.why != before {
			m.registry.SetStale(o.why)
		}
	}
}

// outage tracks whether a node may be missing entries, because it has or had no leader.
type outage struct {
	why        error     // nil unless the node is stale
	lastLeader time.Time // when the node last had a leader
	applied    uint64    // Raft's applied index when it last had none
	retriedBy  time.Time // when a leader that is reachable again has sent its entries, if it has any
}

func (o *outage) update(r *raft.Raft) {
	now, applied := time.Now(), r.AppliedIndex()
	if leader, _ := r.LeaderWithID(); leader == "" {
		if o.why != nil || now.Sub(o.lastLeader) > max(minElectionTime, 2*r.ReloadableConfig().ElectionTimeout) {
			o.why, o.applied = errNoLeader, applied
			o.retriedBy = now.Add(min(now.Sub(r.LastContact()), maxReplicationPause))
		}
		return
	}
	o.lastLeader = now
	if o.why == nil {
		return
	}
	// Heartbeats announce the leader before its entries arrive, and Raft counts an entry as applied
	// while it is still queued for the state machine.
	o.why = errCatchingUp
	if (applied > o.applied || now.After(o.retriedBy)) && r.Stats()["fsm_pending"] == "0" {
		o.why = nil
	}
}
