package consensus

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// commitNotices sends followers each new commit index immediately. Raft itself sends it only with the next entries or
// after its CommitTimeout, which would delay watchers on a follower.
//
// A notice is an AppendEntries request without entries, so every version of Raft understands it. The follower must have
// the leader's log up to the committed entry. To guarantee that, a notice is derived from a request that the follower
// accepted: it has the same header and term, and uses that request's last entry as its previous entry.
//
// A follower gets no notice while entries are in flight to it, because it handles requests one at a time and the next
// entries also carry the commit index.
type commitNotices struct {
	leads func(term uint64) bool // whether this node is currently the leader in that term
	send  func(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest)

	committed atomic.Uint64 // last entry that was passed to the state machine

	mu        sync.Mutex
	followers map[raft.ServerID]*followerNotice
	closed    bool
	sending   sync.WaitGroup
}

// followerNotice holds what is needed to build the next notice for a follower.
type followerNotice struct {
	address  raft.ServerAddress
	accepted raft.AppendEntriesRequest // last accepted request, already converted to a notice
	sent     uint64                    // last entry that was sent to the follower
	notified uint64                    // highest commit index that was sent to the follower
	busy     bool                      // a notice is in flight
}

func newCommitNotices() *commitNotices {
	return &commitNotices{followers: make(map[raft.ServerID]*followerNotice)}
}

// lastEntry returns the last entry that a follower has in common with the leader after it has
// accepted r. The index is 0 for a heartbeat.
func lastEntry(r *raft.AppendEntriesRequest) (index, term uint64) {
	if n := len(r.Entries); n > 0 {
		return r.Entries[n-1].Index, r.Entries[n-1].Term
	}
	return r.PrevLogEntry, r.PrevLogTerm
}

// noteSent must be called before a request is sent.
func (c *commitNotices) noteSent(id raft.ServerID, r *raft.AppendEntriesRequest) {
	index, _ := lastEntry(r)
	if index == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.followers[id]
	if f == nil || f.accepted.Term < r.Term {
		f = &followerNotice{accepted: raft.AppendEntriesRequest{Term: r.Term}}
		c.followers[id] = f
	}
	if f.accepted.Term == r.Term {
		f.sent = index
		f.notified = max(f.notified, min(r.LeaderCommitIndex, index))
	}
}

// noteAccepted must be called when a follower has accepted a request.
func (c *commitNotices) noteAccepted(id raft.ServerID, address raft.ServerAddress, r *raft.AppendEntriesRequest) {
	index, term := lastEntry(r)
	if index == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.followers[id]
	if f == nil || f.accepted.Term != r.Term {
		return // the request is from an earlier term
	}
	f.address = address
	f.accepted = raft.AppendEntriesRequest{RPCHeader: r.RPCHeader, Term: r.Term, PrevLogEntry: index, PrevLogTerm: term}
	c.notify(id, f)
}

// commit must be called when committed entries up to index are passed to the state machine.
func (c *commitNotices) commit(index uint64) {
	c.committed.Store(index)
	c.mu.Lock()
	defer c.mu.Unlock()
	for id, f := range c.followers {
		c.notify(id, f)
	}
}

// notify sends a follower its pending notices in the background. The caller holds c.mu.
func (c *commitNotices) notify(id raft.ServerID, f *followerNotice) {
	if f.busy || c.closed {
		return
	}
	request, ok := c.next(f)
	if !ok {
		return
	}
	f.busy = true
	address := f.address
	c.sending.Go(func() {
		for ok {
			c.send(id, address, &request)
			c.mu.Lock()
			address = f.address
			if request, ok = c.next(f); !ok {
				f.busy = false
			}
			c.mu.Unlock()
		}
	})
}

// next returns the notice that a follower needs now, if any. The caller holds c.mu.
//
// It must read the commit index before it checks the term. Otherwise this node could lose leadership in between and
// apply the next leader's entries, and would then tell the follower that its own entries at those indexes are
// committed.
func (c *commitNotices) next(f *followerNotice) (request raft.AppendEntriesRequest, ok bool) {
	committed := c.committed.Load()
	request = f.accepted
	request.LeaderCommitIndex = min(committed, request.PrevLogEntry)
	if request.LeaderCommitIndex <= f.notified || f.sent != request.PrevLogEntry || !c.leads(request.Term) {
		return request, false
	}
	f.notified = request.LeaderCommitIndex
	return request, true
}

// Close implements [io.Closer]. The transport must be closed first, so that in-flight notices return promptly.
func (c *commitNotices) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.sending.Wait()
	return nil
}
