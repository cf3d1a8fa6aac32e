package consensus

import (
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// commitNotices send followers a new commit index at once. Raft itself sends it with the next
// entries or, if there are none, after its CommitTimeout. Watchers on a follower would have to wait
// that long.
//
// A notice is an AppendEntries request without entries, which any version of Raft understands. The
// follower must have the leader's log up to the committed entry. So the notice repeats a request
// that the follower has accepted: it has the same header and term, and the last entry of that
// request as the previous one.
//
// While entries are under way to a follower, it gets no notice. It handles one request after the
// other, and the next entries bring the commit index, too.
type commitNotices struct {
	leads func(term uint64) bool // whether this node leads in that term now
	send  func(raft.ServerID, raft.ServerAddress, *raft.AppendEntriesRequest)

	committed atomic.Uint64 // last entry that was passed to the state machine

	mu        sync.Mutex
	followers map[raft.ServerID]*followerNotice
	closed    bool
	sending   sync.WaitGroup
}

// followerNotice has what is needed for the next notice to a follower.
type followerNotice struct {
	address  raft.ServerAddress
	accepted raft.AppendEntriesRequest // last accepted request, as a notice: without entries, and with its last entry as the previous one
	sent     uint64                    // last entry that was sent to the follower
	notified uint64                    // highest commit index that was sent to the follower
	busy     bool                      // a notice is under way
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
		return // the request is of an earlier term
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

// notify sends a follower the notices that it needs, in the background. The caller holds the lock.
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

// next returns the notice that a follower needs now, if any. The caller holds the lock.
//
// It reads the commit index before it checks the term. In the opposite order, this node could lose
// leadership in between, and apply entries of the next leader. It would then tell the follower that
// its own entries with the same indexes are committed.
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

// Close implements [io.Closer]. The transport must be closed first, so that notices under way end
// soon.
func (c *commitNotices) Close() error {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.sending.Wait()
	return nil
}
