package consensus

import (
	"cmp"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// ProveLeadership returns nil if this node was the leader in term at some point after the call
// began. over must be closed when that leadership ends. The caller must have applied all entries
// from earlier terms.
//
// The proof is that a quorum acknowledged a heartbeat sent after the call. None of those voters can
// have elected another leader before acknowledging it, so no other leader can have acknowledged a
// write by then.
//
// [raft.Raft.VerifyLeader] alone is not enough, because it also counts non-voters and responses to
// heartbeats sent before the call. ProveLeadership calls it only to trigger heartbeats immediately,
// and counts the responses itself.
func (p *Participant) ProveLeadership(term uint64, over <-chan struct{}) error {
	p.proving.Lock()
	defer p.proving.Unlock()
	begun := p.Heartbeats.begin()
	if err := p.verify(); err != nil {
		return fmt.Errorf("%w: %w", errs.ErrNotLeader, err)
	}
	for !p.acknowledged(term, begun) {
		next := p.Heartbeats.Next()
		if p.acknowledged(term, begun) {
			break // a response arrived before the call to Next
		}
		select {
		case <-next:
		case <-over: // without a quorum, this happens within one leader lease
			return errs.ErrNotLeader
		}
	}
	// The node may have lost and regained leadership in the meantime, without having applied the
	// intervening leader's entries.
	if p.Raft.CurrentTerm() != term {
		return errs.ErrNotLeader
	}
	return nil
}

// verify makes Raft check its leadership with the other nodes; see [Participant.ProveLeadership].
func (p *Participant) verify() error {
	if _, ok := p.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer p.Inflight.Leave()
	return p.Raft.VerifyLeader().Error()
}

// acknowledged reports whether a quorum has acknowledged a heartbeat of term that was sent after
// begun.
func (p *Participant) acknowledged(term, begun uint64) bool {
	return p.majority(func(id raft.ServerID) bool {
		k, ok := p.Heartbeats.Of(id, term)
		return ok && k.Begun > begun
	})
}

// majority reports whether has is true for a majority of the voters. This node always counts as
// true.
func (p *Participant) majority(has func(raft.ServerID) bool) bool {
	return Majority(p.Configuration(), func(id raft.ServerID) bool { return id == p.self() || has(id) })
}

// Majority reports whether has is true for a majority of the voters among servers.
func Majority(servers []raft.Server, has func(raft.ServerID) bool) bool {
	voters, with := 0, 0
	for _, s := range servers {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if has(s.ID) {
			with++
		}
	}
	return with > voters/2
}

// IsResponsive reports whether a node has responded to this leader's heartbeats within the last
// election timeout.
func (p *Participant) IsResponsive(id raft.ServerID, term uint64) bool {
	k, ok := p.Heartbeats.Of(id, term)
	return id == p.self() || ok && time.Since(k.Heard) <= p.options.ElectionTimeout
}

// Heartbeats records the newest heartbeat from this leader that each peer has acknowledged. What
// matters is when the heartbeat was sent, not when the response arrived: a response may have sat in
// a socket during a network interruption or a process pause, and proves nothing about the time
// since.
//
// Heartbeats are ordered by a counter, not by a clock.
type Heartbeats struct {
	Mu     sync.Mutex
	Begun  uint64 // counts heartbeats and proofs of leadership
	peers  map[raft.ServerID]Heartbeat
	stored map[raft.ServerID]stored
	// responded holds the number of the newest request that each node has responded to, whatever
	// the response.
	responded map[raft.ServerID]uint64
	changed   chan struct{} // closed on the next acknowledged heartbeat; nil if nobody is waiting
}

// Heartbeat is an acknowledged heartbeat. A request with entries also counts as one.
type Heartbeat struct {
	Term      uint64
	Begun     uint64    // sequence number, assigned before sending; see [Heartbeats]
	Heard     time.Time // when the response arrived
	LastIndex uint64    // last entry in the node's log when it responded
	Delayed   time.Time // when a response, this or an earlier one, last arrived late
}

// stored is the last entry that a follower has in common with the leader of a term.
type stored struct{ term, index uint64 }

// NewHeartbeats returns an empty record.
func NewHeartbeats() *Heartbeats {
	return &Heartbeats{
		peers:     make(map[raft.ServerID]Heartbeat),
		stored:    make(map[raft.ServerID]stored),
		responded: make(map[raft.ServerID]uint64),
	}
}

// begin returns the next sequence number, for a heartbeat or proof that starts now.
func (h *Heartbeats) begin() uint64 {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	h.Begun++
	return h.Begun
}

// Note records that peer has acknowledged a heartbeat, and thereby this node's leadership in that
// term.
func (h *Heartbeats) Note(peer raft.ServerID, n Heartbeat) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	known := h.peers[peer]
	if n.Term < known.Term || n.Term == known.Term && n.Begun < known.Begun {
		return
	}
	n.Delayed = cmp.Or(n.Delayed, known.Delayed)
	h.peers[peer] = n
	if h.changed != nil {
		close(h.changed)
		h.changed = nil
	}
}

// noteResponse records that peer has responded to the request with this sequence number.
func (h *Heartbeats) noteResponse(peer raft.ServerID, begun uint64) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	h.responded[peer] = max(h.responded[peer], begun)
}

// hasResponded reports whether peer has responded to a request with a sequence number above after.
func (h *Heartbeats) hasResponded(peer raft.ServerID, after uint64) bool {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	return h.responded[peer] > after
}

// noteStored records that peer has accepted an AppendEntries request. The newest request wins even
// if it ends at a lower index, because the node may have lost its data and rejoined.
func (h *Heartbeats) noteStored(peer raft.ServerID, r *raft.AppendEntriesRequest) {
	end, _ := lastEntry(r)
	if end == 0 { // a heartbeat
		return
	}
	h.Mu.Lock()
	defer h.Mu.Unlock()
	if r.Term >= h.stored[peer].term {
		h.stored[peer] = stored{r.Term, end}
	}
}

// storedBy returns the last entry that peer has in common with the leader of a term, or 0 if that
// is not known.
func (h *Heartbeats) storedBy(peer raft.ServerID, term uint64) uint64 {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	if s := h.stored[peer]; s.term == term {
		return s.index
	}
	return 0
}

// Of returns the newest heartbeat of term that peer has acknowledged.
func (h *Heartbeats) Of(peer raft.ServerID, term uint64) (Heartbeat, bool) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	k, ok := h.peers[peer]
	return k, ok && k.Term == term
}

// Retain forgets all nodes for which member returns false.
func (h *Heartbeats) Retain(member func(raft.ServerID) bool) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	for peer := range h.peers {
		if !member(peer) {
			delete(h.peers, peer)
			delete(h.stored, peer)
			delete(h.responded, peer)
		}
	}
}

// Next returns a channel that is closed when a node acknowledges a heartbeat after the call.
func (h *Heartbeats) Next() <-chan struct{} {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	if h.changed == nil {
		h.changed = make(chan struct{})
	}
	return h.changed
}
