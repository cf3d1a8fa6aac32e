package consensus

import (
	"testing"

	"github.com/hashicorp/raft"
)

// noticesTo returns the commitNotices of a leader in term 3 whose follower has accepted entries up
// to 10, and a channel that receives each notice sent.
func noticesTo(t *testing.T, leads func(term uint64) bool) (*commitNotices, <-chan raft.AppendEntriesRequest) {
	t.Helper()
	sent := make(chan raft.AppendEntriesRequest, 10)
	c := newCommitNotices()
	c.leads = leads
	c.send = func(_ raft.ServerID, _ raft.ServerAddress, r *raft.AppendEntriesRequest) { sent <- *r }
	t.Cleanup(func() { c.Close() })
	accept(c, 10)
	return c, sent
}

// accept makes the follower accept one entry.
func accept(c *commitNotices, index uint64) {
	r := &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: index - 1, PrevLogTerm: 2, Entries: []*raft.Log{{Index: index, Term: 3}}}
	c.noteSent("n2", r, nil)
	c.noteAccepted("n2", "", r)
}

// TestCommitNotice: a follower receives each commit index once, and none above the end of its log.
func TestCommitNotice(t *testing.T) {
	c, sent := noticesTo(t, func(term uint64) bool { return term == 3 })
	c.commit(12)
	if r := <-sent; r.Term != 3 || r.PrevLogEntry != 10 || r.PrevLogTerm != 3 || r.LeaderCommitIndex != 10 || len(r.Entries) > 0 {
		t.Errorf("the notice is %+v; want commit index 10 after entry 10 of term 3", r)
	}
	c.commit(12)
	r := &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, PrevLogTerm: 3, Entries: []*raft.Log{{Index: 11, Term: 3}}}
	c.noteSent("n2", r, nil)
	c.commit(13) // while an entry is in flight
	c.noteAccepted("n2", "", r)
	if r := <-sent; r.PrevLogEntry != 11 || r.LeaderCommitIndex != 11 {
		t.Errorf("the next notice is %+v; want commit index 11 after entry 11", r)
	}
	c.Close()
	if len(sent) > 0 {
		t.Errorf("there is a third notice, %+v; want two", <-sent)
	}
}

// TestLateNoticeDelaysNoCommit: a notice that is sent after later entries does not suppress the
// notice for those.
func TestLateNoticeDelaysNoCommit(t *testing.T) {
	c, sent := noticesTo(t, func(uint64) bool { return true })
	accept(c, 11)
	c.noteSent("n2", &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, PrevLogTerm: 3, LeaderCommitIndex: 10}, nil)
	c.commit(11)
	c.Close()
	if len(sent) != 1 {
		t.Errorf("%d notices were sent; want one, for entry 11", len(sent))
	}
}

// TestDeposedLeaderCommitsNothing: a leader loses leadership while it creates a notice. It must not
// send the commit index of the next leader, because its own log may have other entries there.
func TestDeposedLeaderCommitsNothing(t *testing.T) {
	var c *commitNotices
	c, sent := noticesTo(t, func(uint64) bool {
		if c == nil {
			return true // the follower is accepting its first entry
		}
		c.committed.Store(10) // the next leader commits just after this node passed the leadership check
		return true
	})
	c.commit(5)
	if r := <-sent; r.LeaderCommitIndex != 5 {
		t.Errorf("the notice has commit index %d; want 5, as when the node was still the leader", r.LeaderCommitIndex)
	}

	follower, silent := noticesTo(t, func(uint64) bool { return false })
	follower.commit(5)
	follower.Close()
	if len(silent) > 0 {
		t.Errorf("a follower sent a notice: %+v", <-silent)
	}
}

// TestNoticeContinuesTheCurrentTerm: heartbeats and late requests of an earlier term do not change
// what a notice follows.
func TestNoticeContinuesTheCurrentTerm(t *testing.T) {
	c, sent := noticesTo(t, func(uint64) bool { return true })
	request := &raft.AppendEntriesRequest{Term: 5, PrevLogEntry: 8, PrevLogTerm: 4}
	c.noteSent("n2", request, nil)
	c.noteAccepted("n2", "", request)
	c.noteAccepted("n2", "", &raft.AppendEntriesRequest{Term: 5})
	accept(c, 11) // in term 3
	c.commit(11)
	c.Close()
	if len(sent) != 1 {
		t.Fatalf("%d notices were sent, want one", len(sent))
	}
	if r := <-sent; r.Term != 5 || r.PrevLogEntry != 8 || r.LeaderCommitIndex != 8 {
		t.Errorf("the notice is %+v; want commit index 8 after entry 8, in term 5", r)
	}
}

// TestNoticeDoesNotOvertakeEntries: outside a pipeline, it waits for their response.
func TestNoticeDoesNotOvertakeEntries(t *testing.T) {
	c, sent := noticesTo(t, func(uint64) bool { return true })
	c.noteSent("n2", &raft.AppendEntriesRequest{Term: 3, PrevLogEntry: 10, Entries: []*raft.Log{{Index: 11, Term: 3}}}, nil)
	c.commit(11)
	c.Close()
	if len(sent) > 0 {
		t.Errorf("a notice was sent while entry 11 was in flight: %+v", <-sent)
	}
}
