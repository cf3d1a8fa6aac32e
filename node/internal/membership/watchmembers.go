package membership

import (
	"context"
	"iter"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// WatchMembers yields the membership, and again after each change, as node.Node.WatchMembers describes.
func (n *Members) WatchMembers(ctx context.Context) iter.Seq[Membership] {
	if ctx == nil {
		ctx = context.Background()
	}
	return func(yield func(Membership) bool) {
		for {
			m, changed := n.Roster.Get()
			if ctx.Err() != nil || n.life.Closing() || !yield(m) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			case <-n.life.Context().Done():
				return
			}
		}
	}
}

// roster holds the newest membership, and tells those that wait when it changes.
type roster struct {
	mu      sync.Mutex
	now     Membership
	changed chan struct{} // closed and replaced when it changes
}

func newRoster() *roster { return &roster{changed: make(chan struct{})} }

// Get returns the newest membership, and a channel that is closed when it changes.
func (r *roster) Get() (Membership, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now, r.changed
}

// Set replaces the membership, if it differs.
func (r *roster) Set(m Membership) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.now.equal(m) {
		return
	}
	r.now = m
	close(r.changed)
	r.changed = make(chan struct{})
}

// rosterPeriod bounds the delay of changes that Raft does not signal: members that come with an
// installed snapshot, and the end of a term without a new leader.
const rosterPeriod = time.Second

// followMembers updates the roster. Raft and the state machine only signal that something has changed,
// because they must not wait for a reader.
func (n *Members) followMembers(ctx context.Context) {
	observed := make(chan raft.Observation, 1)
	observer := raft.NewObserver(observed, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState, raft.PeerObservation:
			return true
		}
		return false
	})
	n.Consensus.Raft.RegisterObserver(observer)
	defer n.Consensus.Raft.DeregisterObserver(observer)
	warned := false
	for {
		if !warned && n.host.Unrouted() {
			warned = true
			n.warnOfRoutes()
		}
		n.Roster.Set(n.membership())
		n.Consensus.Heartbeats.Retain(func(id raft.ServerID) bool { _, ok := n.Member(string(id)); return ok })
		n.host.MembersChanged()
		n.NoteRemoval()
		select {
		case <-observed:
		case <-n.Consensus.MembersChanged:
		case <-time.After(lifecycle.UntilTick(rosterPeriod)):
		case <-ctx.Done():
			return
		}
	}
}

// warnOfRoutes logs what it means that this node's broker has no routes to those of the other nodes.
// That is allowed: all clients may use the leader's broker, or watch in process.
func (n *Members) warnOfRoutes() {
	n.log.Warn("this node's NATS server is not connected to the other nodes' servers: while another node is the leader, its subscribers receive no changes and its clients cannot write; set --routes, --join-routes and the same --cluster-secret on every node")
}
