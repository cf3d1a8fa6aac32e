package consensus

import (
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// commitNotices sends followers each new commit index immediately. Raft itself sends it only with
// the next entries or after its CommitTimeout, which would delay watchers on a follower.
//
// A notice is an AppendEntries request without entries, so every version of Raft understands it.
// The follower must have the leader's log up to the committed entry. To guarantee that, a notice
// continues an earlier request: it has the same header and term, and names that request's last
// entry as its previous entry, which the follower checks.
//
// On another connection, a notice could overtake entries in flight, and waiting for their response
// would delay a distant follower by a round trip. It therefore follows them in their pipeline, but
// only if the commit index is that of the last one. Otherwise another commit will follow, or more
// entries, which also carry the commit index.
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
	announce func(committed uint64)    // sends a notice behind that entry; nil unless it went through a pipeline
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

// noticeAfter returns a notice that continues r, without a commit index.
func noticeAfter(r *raft.AppendEntriesRequest) raft.AppendEntriesRequest {
	index, term := lastEntry(r)
	return raft.AppendEntriesRequest{RPCHeader: r.RPCHeader, Term: r.Term, PrevLogEntry: index, PrevLogTerm: term}
}

// noteSent must be called before a request is sent. announce is nil outside a pipeline.
func (c *commitNotices) noteSent(id raft.ServerID, r *raft.AppendEntriesRequest, announce func(committed uint64)) {
	index, _ := lastEntry(r)
	if index == 0 { // a heartbeat, which would change nothing below
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.followers[id]
	if f == nil || f.accepted.Term < r.Term {
		f = &followerNotice{accepted: raft.AppendEntriesRequest{Term: r.Term}}
		c.followers[id] = f
	}
	if f.accepted.Term != r.Term {
		return
	}
	f.notified = max(f.notified, min(r.LeaderCommitIndex, index))
	if len(r.Entries) > 0 { // a notice may be older than the last entries
		f.sent, f.announce = index, announce
		c.notify(id, f) // they may have been committed since r was built
	}
}

// noteAccepted must be called when a follower has accepted a request.
func (c *commitNotices) noteAccepted(id raft.ServerID, address raft.ServerAddress, r *raft.AppendEntriesRequest) {
	if index, _ := lastEntry(r); index == 0 {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	f := c.followers[id]
	if f == nil || f.accepted.Term != r.Term {
		return // the request is from an earlier term
	}
	f.address, f.accepted = address, noticeAfter(r)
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
	send := c.next(id, f)
	if send == nil {
		return
	}
	f.busy = true
	c.sending.Go(func() {
		runtime.Gosched() // replies and events go first
		for send != nil {
			send()
			c.mu.Lock()
			send = c.next(id, f)
			f.busy = send != nil
			c.mu.Unlock()
		}
	})
}

// next returns a function that sends the notice that a follower needs now, or nil. The caller holds
// c.mu.
//
// It must read the commit index before it checks the term. Otherwise this node could lose
// leadership in between and apply the next leader's entries, and would then tell the follower that
// its own entries at those indexes are committed.
func (c *commitNotices) next(id raft.ServerID, f *followerNotice) func() {
	committed, inFlight := c.committed.Load(), f.sent > f.accepted.PrevLogEntry
	if inFlight && (f.announce == nil || committed != f.sent) {
		return nil
	}
	index := min(committed, max(f.sent, f.accepted.PrevLogEntry))
	if index <= f.notified || !c.leads(f.accepted.Term) {
		return nil
	}
	f.notified = index
	if announce := f.announce; inFlight {
		return func() { announce(index) }
	}
	address, request := f.address, f.accepted
	request.LeaderCommitIndex = index
	return func() { c.send(id, address, &request) }
}

// Close implements [io.Closer]. The transport must be closed first, so that in-flight notices
// return promptly.
func (c *commitNotices) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.sending.Wait()
	return nil
}
