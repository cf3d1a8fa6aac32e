package consensus

import (
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

// request returns a leader's request with the entries from first to last, as Raft would build it.
func (m *member) request(first, last uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{
		Term: m.CurrentTerm(), PrevLogEntry: first - 1, Entries: m.Store.Lean.Chunk(first, last), LeaderCommitIndex: m.CommitIndex(),
	}
}

// send passes a request for n2 to the transport, as Raft does outside a pipeline.
func (m *member) send(request *raft.AppendEntriesRequest) error {
	return m.Transport.AppendEntries("n2", "n2", request, new(raft.AppendEntriesResponse))
}

// openPipeline returns a pipeline to n2, in addition to Raft's.
func (m *member) openPipeline() *pipeline {
	p, err := m.Transport.AppendEntriesPipeline("n2", "n2")
	must(m.t, err)
	m.t.Cleanup(func() { p.Close() })
	return p.(*pipeline)
}

// leadWithLog makes the member the leader of a log with more than length entries.
func (m *member) leadWithLog(length uint64) {
	m.receiveEntries(2, entryID{1, 1}, length, 0)
	m.lead()
}

// TestNoCommitBeforeTheLeadersSync: Raft counts the leader's copy of an entry immediately. Until
// that is on disk, the leader must not apply the entry, and no kind of request may report it as
// committed.
func TestNoCommitBeforeTheLeadersSync(t *testing.T) {
	for name, send := range map[string]func(*member){
		"in a pipeline":      func(m *member) { m.put() },
		"outside a pipeline": func(m *member) { must(m.t, m.send(m.request(m.LastIndex(), m.LastIndex()))) },
		"in a backlog":       func(m *member) { must(m.t, m.send(m.request(1, raftstore.MaxAppendEntries))) },
	} {
		t.Run(name, func(t *testing.T) {
			withMemberOnDisk(t, func(t *testing.T, m *member) {
				m.leadWithLog(raftstore.MaxAppendEntries)
				synced := m.LastIndex()
				m.Store.SlowDown(memberTimeout / 10)
				result := m.put()
				if m.CommitIndex() != synced+1 {
					t.Fatalf("Raft's commit index is %d, want %d while the leader is still syncing", m.CommitIndex(), synced+1)
				}
				send(m)
				for _, request := range sentTo[*raft.AppendEntriesRequest](m, "n2") {
					if request.LeaderCommitIndex > synced {
						t.Errorf("a request has commit index %d, but the leader has synced only %d", request.LeaderCommitIndex, synced)
					}
				}
				if len(result) > 0 || m.Committed() != synced {
					t.Errorf("the write has returned: %v, and Committed = %d; want false and %d", len(result) > 0, m.Committed(), synced)
				}
				must(t, <-result)
			})
		})
	}
}

// TestResignedLeaderSendsNothing: any request would restart the followers' election timers.
func TestResignedLeaderSendsNothing(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		term, p := m.lead(), m.openPipeline()
		_, err := p.AppendEntries(m.request(2, 2), new(raft.AppendEntriesResponse))
		must(t, err)
		m.Resign(term)
		for what, send := range map[string]func(){
			"a heartbeat":                   func() { m.send(&raft.AppendEntriesRequest{Term: term}) },
			"entries":                       func() { m.send(m.request(2, 2)) },
			"entries in a pipeline":         func() { p.AppendEntries(m.request(2, 2), new(raft.AppendEntriesResponse)) },
			"a commit notice in a pipeline": func() { p.announce(2) },
			"a snapshot": func() {
				m.Transport.InstallSnapshot("n2", "n2", &raft.InstallSnapshotRequest{Term: term}, new(raft.InstallSnapshotResponse), strings.NewReader(""))
			},
		} {
			before := len(sentTo[any](m, "n2"))
			send()
			if len(sentTo[any](m, "n2")) > before {
				t.Errorf("the leader sent %s after it had resigned", what)
			}
		}
	})
}

// TestWhichResponsesConfirmLeadership: reads depend on these confirmations.
func TestWhichResponsesConfirmLeadership(t *testing.T) {
	for name, c := range map[string]struct {
		respond func(raft.RPC)
		want    bool
	}{
		"the same term": {agree, true},
		"a later term":  {func(rpc raft.RPC) { rpc.Respond(&raft.AppendEntriesResponse{Term: 3}, nil) }, false},
		"an error":      {failRPC, false},
	} {
		withMember(t, func(t *testing.T, m *member) {
			m.script(c.respond, "n2")
			m.send(&raft.AppendEntriesRequest{Term: 2})
			if _, got := m.Heartbeats.Of("n2", 2); got != c.want {
				t.Errorf("a response with %s confirms the leader: %v, want %v", name, got, c.want)
			}
		})
	}
}

// TestUnreadableEntryFailsTheRequest: Raft must not count it as stored on the follower.
func TestUnreadableEntryFailsTheRequest(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		request := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, Entries: []*raft.Log{{Index: 2, Term: 1}}}
		if err := m.send(request); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("outside a pipeline: %v, want ErrLogNotFound", err)
		}
		if _, err := m.openPipeline().AppendEntries(request, new(raft.AppendEntriesResponse)); !errors.Is(err, raft.ErrLogNotFound) {
			t.Errorf("in a pipeline: %v, want ErrLogNotFound", err)
		}
	})
}

// TestIdleLeaderReplacesAStaleEnd: a follower with a stale end cannot vote until it receives
// another entry.
func TestIdleLeaderReplacesAStaleEnd(t *testing.T) {
	for extra := range uint64(2) {
		withMember(t, func(t *testing.T, m *member) {
			term, last := m.lead(), m.LastIndex()
			m.script(func(rpc raft.RPC) {
				rpc.Respond(&raft.AppendEntriesResponse{Term: term, Success: true, LastLog: last + extra}, nil)
			}, "n2")
			must(t, m.send(&raft.AppendEntriesRequest{Term: term, PrevLogEntry: last, PrevLogTerm: term}))
			synctest.Wait()
			if added := m.LastIndex() - last; added != extra {
				t.Errorf("the follower reported %d extra entries, and the leader appended %d", extra, added)
			}
		})
	}
}

// TestAnEntryFollowsEverySnapshot: the follower's former log may have ended at the same index, in
// another term.
func TestAnEntryFollowsEverySnapshot(t *testing.T) {
	for following := range uint64(2) {
		withMember(t, func(t *testing.T, m *member) {
			term, last := m.lead(), m.LastIndex()
			m.script(func(rpc raft.RPC) { rpc.Respond(&raft.InstallSnapshotResponse{Term: term, Success: true}, nil) }, "n2")
			request := &raft.InstallSnapshotRequest{Term: term, LastLogIndex: last - following, LastLogTerm: term}
			must(t, m.Transport.InstallSnapshot("n2", "n2", request, new(raft.InstallSnapshotResponse), strings.NewReader("")))
			synctest.Wait()
			if got := m.LastIndex() - request.LastLogIndex; got != 1 {
				t.Errorf("%d entries followed the snapshot, and now %d do; want 1", following, got)
			}
		})
	}
}

// TestHeartbeatCountsFromWhenItWasSent: its response proves nothing for a read that arrived while
// it was in flight.
func TestHeartbeatCountsFromWhenItWasSent(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		held := make(chan raft.RPC, 1)
		m.script(func(rpc raft.RPC) { held <- rpc }, "n2")
		result := inBackground(func() error { return m.send(&raft.AppendEntriesRequest{Term: 2}) })
		read := m.Heartbeats.begin()
		agree(<-held)
		must(t, <-result)
		if m.acknowledged(2, read) {
			t.Error("a heartbeat from before the read confirms the leader")
		}
	})
}

// TestCommitIsAnnouncedWithoutTimer: no time passes in this test.
func TestCommitIsAnnouncedWithoutTimer(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.lead()
		must(t, <-m.put())
		announces := func(r *raft.AppendEntriesRequest) bool { return r.LeaderCommitIndex == m.LastIndex() }
		if !slices.ContainsFunc(sentTo[*raft.AppendEntriesRequest](m, "n2"), announces) {
			t.Error("the follower has not learned of the commit")
		}
	})
}

// TestFailureIsReportedWhenTheFollowerReturns: Raft would otherwise back off for up to 10 s.
func TestFailureIsReportedWhenTheFollowerReturns(t *testing.T) {
	for name, end := range map[string]func(*member){
		"the follower has returned": func(m *member) { m.script(agree, "n2") },
		"the leader has resigned":   func(m *member) { m.Resign(m.CurrentTerm()) },
	} {
		withMember(t, func(t *testing.T, m *member) {
			m.lead()
			m.script(failRPC, "n2")
			result := inBackground(func() error { return m.send(m.request(2, 2)) })
			time.Sleep(memberTimeout)
			if len(result) > 0 {
				t.Fatal("the failure was reported while the follower was down")
			}
			end(m)
			time.Sleep(memberTimeout)
			if len(result) == 0 {
				t.Errorf("the request is still waiting, although %s", name)
			}
		})
	}
}
