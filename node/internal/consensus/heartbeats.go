package consensus

import (
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// Prove returns nil if this node led in term at some time after the call. over must be closed when
// this node stops leading in term. The caller must have applied everything of earlier terms.
//
// The proof is that a majority of the voters has confirmed a heartbeat that was sent after the
// call. None of them can have elected another leader before that. So no other leader can have
// acknowledged a write by then.
//
// [raft.Raft.VerifyLeader] alone is not enough: it also counts the answers of non-voters, and
// answers to heartbeats that were sent before the call. Prove calls it because it makes Raft send
// heartbeats at once, and counts the answers itself.
func (p *Participant) Prove(term uint64, over <-chan struct{}) error {
	p.proving.Lock()
	defer p.proving.Unlock()
	begun := p.Heartbeats.begin()
	if err := p.verify(); err != nil {
		return fmt.Errorf("%w: %w", errs.ErrNotLeader, err)
	}
	for !p.acknowledged(term, begun) {
		next := p.Heartbeats.Next()
		if p.acknowledged(term, begun) {
			break // an answer came before the call of Next
		}
		select {
		case <-next:
		case <-over: // without a majority, this comes after a leader lease at the latest
			return errs.ErrNotLeader
		}
	}
	// The node may have lost leadership and regained it meanwhile. Then it may not have applied the
	// entries of the leader in between.
	if p.Raft.CurrentTerm() != term {
		return errs.ErrNotLeader
	}
	return nil
}

// verify makes Raft ask the other nodes whether this node leads. See [Participant.Prove].
func (p *Participant) verify() error {
	if _, ok := p.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer p.Inflight.Leave()
	return p.Raft.VerifyLeader().Error()
}

// acknowledged reports whether a majority of the voters has confirmed a heartbeat of term that was
// sent after begun.
func (p *Participant) acknowledged(term, begun uint64) bool {
	return p.majority(func(id raft.ServerID) bool {
		k, ok := p.Heartbeats.Of(id, term)
		return ok && k.Begun > begun
	})
}

// majority reports whether has is true for a majority of the voters. For this node it counts as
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

// IsResponsive reports whether a node has answered a heartbeat of this leader within the last election
// timeout.
func (p *Participant) IsResponsive(id raft.ServerID, term uint64) bool {
	k, ok := p.Heartbeats.Of(id, term)
	return id == p.self() || ok && time.Since(k.Heard) <= p.options.ElectionTimeout
}

// Heartbeats records, for each other node, the newest heartbeat of this leader that the node has
// confirmed. What counts is when the heartbeat was sent, not when the answer came. The answer may
// have waited in a socket while the network was interrupted or this process was paused, and then
// says nothing about the time since.
//
// A counter gives the order in which heartbeats were sent, not a clock.
type Heartbeats struct {
	Mu     sync.Mutex
	Begun  uint64 // counts heartbeats and proofs of leadership
	peers  map[raft.ServerID]Heartbeat
	stored map[raft.ServerID]stored
	// responded has the number of the newest request that a node has answered, whatever the answer was.
	responded map[raft.ServerID]uint64
	changed   chan struct{} // closed when the next heartbeat is confirmed; nil if no goroutine waits for that
}

// Heartbeat is a heartbeat that another node has confirmed, or a request with entries, which counts
// as one.
type Heartbeat struct {
	Term      uint64
	Begun     uint64    // number of the heartbeat, from before it was sent; see [Heartbeats]
	Heard     time.Time // when the answer came
	LastIndex uint64    // last entry in the node's log when it answered
}

// stored is the last entry that a follower has in common with the leader of a term.
type stored struct{ term, index uint64 }

// NewHeartbeats returns an empty record.
func NewHeartbeats() *Heartbeats {
	return &Heartbeats{peers: make(map[raft.ServerID]Heartbeat), stored: make(map[raft.ServerID]stored), responded: make(map[raft.ServerID]uint64)}
}

// begin returns the number for a heartbeat or a proof that begins now. It is higher than all
// earlier ones.
func (h *Heartbeats) begin() uint64 {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	h.Begun++
	return h.Begun
}

// Note records that peer has confirmed a heartbeat: this node leads in its term.
func (h *Heartbeats) Note(peer raft.ServerID, n Heartbeat) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	known := h.peers[peer]
	if n.Term < known.Term || n.Term == known.Term && n.Begun < known.Begun {
		return
	}
	h.peers[peer] = n
	if h.changed != nil {
		close(h.changed)
		h.changed = nil
	}
}

// noteResponse records that peer has answered the request with this number.
func (h *Heartbeats) noteResponse(peer raft.ServerID, begun uint64) {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	h.responded[peer] = max(h.responded[peer], begun)
}

// hasResponded reports whether peer has answered a request that was begun after the one with this number.
func (h *Heartbeats) hasResponded(peer raft.ServerID, after uint64) bool {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	return h.responded[peer] > after
}

// noteStored records that peer has accepted a request for entries. The newest request counts, even
// if it ends at a lower index: the node may have lost its data and come back.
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

// Of returns the newest heartbeat of term that peer has confirmed.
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

// Next returns a channel that is closed when a node confirms a heartbeat after the call.
func (h *Heartbeats) Next() <-chan struct{} {
	h.Mu.Lock()
	defer h.Mu.Unlock()
	if h.changed == nil {
		h.changed = make(chan struct{})
	}
	return h.changed
}
