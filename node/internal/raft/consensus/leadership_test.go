package consensus

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestProofNeedsNewHeartbeatsFromVoters: neither a non-voter's response nor an earlier one shows
// that there is no new leader.
func TestProofNeedsNewHeartbeatsFromVoters(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		term, over := m.lead(), make(chan struct{})
		must(t, m.ProveLeadership(term, over))
		synctest.Wait()
		m.script(failRPC, "n2", "n3")
		result := inBackground(func() error { return m.ProveLeadership(term, over) })
		close(over)
		if err := <-result; !errors.Is(err, errs.ErrNotLeader) {
			t.Errorf("ProveLeadership without a quorum = %v, want ErrNotLeader", err)
		}
	})
}

func TestFollowerCannotProveLeadership(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		over := make(chan struct{})
		close(over)
		if err := m.ProveLeadership(m.CurrentTerm(), over); !errors.Is(err, raft.ErrNotLeader) {
			t.Errorf("ProveLeadership = %v, want Raft's ErrNotLeader", err)
		}
	})
}

// TestAcknowledgementsCountOnlyInTheirTerm: another leader may have replaced a follower's entries
// between two terms.
func TestAcknowledgementsCountOnlyInTheirTerm(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		h := m.Heartbeats
		h.Note("n2", Heartbeat{Term: 2, Begun: 9})
		if m.acknowledged(4, 1) {
			t.Error("a heartbeat of term 2 proves leadership in term 4")
		}
		h.Note("n2", Heartbeat{Term: 4, Begun: 8})
		if !m.acknowledged(4, 1) {
			t.Error("a late heartbeat of term 2 hides one of term 4")
		}
		h.noteStored("n2", &raft.AppendEntriesRequest{Term: 4, PrevLogEntry: 7})
		h.noteStored("n2", &raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 9})
		if own, later := h.storedBy("n2", 4), h.storedBy("n2", 6); own != 7 || later != 0 {
			t.Errorf("the follower has %d entries of the leader in term 4, and %d in term 6; want 7 and 0", own, later)
		}
	})
}

// TestWitnessMustCompleteAQuorum: only another voter in the leader's term can replace a heartbeat.
func TestWitnessMustCompleteAQuorum(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		term := m.lead()
		for name, w := range map[string]Witness{
			"a voter in a later term":    {"d2", term + 1},
			"a voter in an earlier term": {"d2", term - 1},
			"a non-voter":                {"d0", term},
			"the leader itself":          {"d1", term},
			"an unknown directory":       {"d9", term},
			"no directory":               {"", term},
		} {
			if m.IsConfirmedBy(w, term) {
				t.Errorf("%s confirms the leader", name)
			}
		}
		if !m.IsConfirmedBy(Witness{"d2", term}, term) {
			t.Error("a voter in the same term does not confirm the leader")
		}
	})
}

// TestFormerLeaderClaimsNothing covers each way in which the leadership of a term ends.
func TestFormerLeaderClaimsNothing(t *testing.T) {
	for name, c := range map[string]struct {
		end    func(m *member, term uint64)
		leader string
	}{
		"resigned": {func(m *member, term uint64) { m.Resign(term) }, ""},
		"deposed":  {func(m *member, term uint64) { m.receiveEntries(term+1, entryID{}, 0, 0) }, "n2"},
		"without a quorum": {func(m *member, _ uint64) {
			m.script(failRPC, "n2", "n3")
			time.Sleep(2 * memberTimeout)
		}, ""},
		"elected again": {func(m *member, term uint64) {
			m.receiveEntries(term+1, entryID{}, 0, 0)
			m.lead()
		}, "n1"},
	} {
		withMember(t, func(t *testing.T, m *member) {
			term := m.lead()
			c.end(m, term)
			leads, confirmed, stored := m.LeadsIn(term), m.IsConfirmedBy(Witness{"d2", term}, term), m.StoredBy("n2", term, 1)
			if leads || confirmed || stored || m.Leader() != c.leader {
				t.Errorf("%s: LeadsIn = %v, IsConfirmedBy = %v, StoredBy = %v, Leader = %q; want false for all, and %q",
					name, leads, confirmed, stored, m.Leader(), c.leader)
			}
		})
	}
}

// TestStoredBy: a leader with a hung disk resigns only in favor of followers that are storing its
// entries.
func TestStoredBy(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		term := m.lead()
		m.script(storeNothing, "n3")
		must(t, <-m.put())
		last := m.LastIndex()
		if m.StoredBy("n3", term, last) || !m.StoredBy("n3", term, last-1) {
			t.Errorf("n3 does not count as having exactly %d entries", last-1)
		}
		if !m.StoredBy("n2", term, last+1) {
			t.Error("n2 is expected to have an entry that the leader has not sent")
		}
	})
}

// TestRolesThatTheStoreReliesOn: only a leader with other voters defers its syncs, and only a sole
// voter outlives a corrupt entry.
func TestRolesThatTheStoreReliesOn(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		want := func(role string, l *leader, followers, onlyCopy bool) {
			t.Helper()
			if f, o := l.HasFollowers(), l.HoldsOnlyCopy(5); f != followers || o != onlyCopy {
				t.Errorf("%s: HasFollowers = %v, HoldsOnlyCopy = %v; want %v and %v", role, f, o, followers, onlyCopy)
			}
		}
		want("starting", new(leader), false, false)
		m.follow()
		want("follower", m.leading, false, false)
		m.lead()
		want("leader", m.leading, true, false)
		for _, id := range []raft.ServerID{"n2", "n3"} {
			must(t, m.Raft.DemoteVoter(id, 0, 0).Error())
		}
		want("sole voter", m.leading, false, true)
		if m.leading.HoldsOnlyCopy(m.LastIndex() + 1) {
			t.Error("the state counts as a copy of an entry that was not applied")
		}
		if m.HasOtherVoter() {
			t.Error("HasOtherVoter is true on a sole voter")
		}
	})
}

// TestRestoreNeedsALaterCommit: only that shows that a quorum has the restored snapshot.
func TestRestoreNeedsALaterCommit(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.receiveSnapshot(2, entryID{20, 2})
		if m.IsRestoreCommitted(20, 2) {
			t.Error("a quorum counts as holding the snapshot before any commit")
		}
		m.receiveEntries(2, entryID{20, 2}, 21, 21)
		if current, replaced := m.IsRestoreCommitted(20, 2), m.IsRestoreCommitted(15, 2) || m.IsRestoreCommitted(20, 1); !current || replaced {
			t.Errorf("IsRestoreCommitted = %v for the current snapshot and %v for a replaced one; want true and false", current, replaced)
		}
	})
}

// TestSilentLeaderIsForgottenDuringASync: Raft's main loop, which would notice, is waiting for the
// disk.
func TestSilentLeaderIsForgottenDuringASync(t *testing.T) {
	for _, leader := range []string{"n1", "n2"} {
		withMemberOnDisk(t, func(t *testing.T, m *member) {
			m.follow()
			write := func() { m.receiveEntries(2, entryID{10, 2}, 11, 0) }
			if leader == "n1" {
				m.lead()
				write = func() { m.Barrier() }
			}
			m.Store.SlowDown(10 * memberTimeout)
			go write()
			time.Sleep(memberTimeout)
			m.Store.SlowDown(0)
			m.script(failRPC, "n2", "n3")
			before := m.Leader()
			time.Sleep(3 * memberTimeout)
			if after := m.Leader(); before != leader || after != "" {
				t.Errorf("the leader is %q, and %q after the timeout; want %q and none", before, after, leader)
			}
			time.Sleep(10 * memberTimeout)
		})
	}
}

// TestLiveLeaderIsKeptDuringASync: its heartbeats do not wait for the follower's disk.
func TestLiveLeaderIsKeptDuringASync(t *testing.T) {
	withMemberOnDisk(t, func(t *testing.T, m *member) {
		m.follow()
		m.options.ElectionTimeout = memberTimeout / 10 // as if pace had stretched Raft's own timeout
		time.Sleep(memberTimeout / 2)
		if leader := m.Leader(); leader != "n2" {
			t.Errorf("with an idle disk, the leader is %q; want n2, as Raft reports", leader)
		}
		m.Store.SlowDown(memberTimeout)
		write := inBackground(func() error { return m.Store.Log.StoreLog(&raft.Log{Index: 11, Term: 2, Type: raft.LogNoop}) })
		time.Sleep(memberTimeout / 4)
		m.receiveEntries(2, entryID{}, 0, 0)
		if leader := m.Leader(); leader != "n2" {
			t.Errorf("after a heartbeat, the leader is %q; want n2", leader)
		}
		must(t, <-write)
	})
}
