package consensus

import (
	"math/bits"
	"math/rand/v2"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// TestLeaderFindsTheCommonLogQuickly: the search takes few rejections and skips few entries,
// wherever the follower's log begins, and even if the follower takes a snapshot during it.
func TestLeaderFindsTheCommonLogQuickly(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 100 {
		synctest.Test(t, func(t *testing.T) {
			common := 2 + random.Uint64N(300)
			committed, last, next := 2+random.Uint64N(common-1), common+random.Uint64N(600), common+1+random.Uint64N(900)
			r, peer := startSleeper(t)
			send := func(request raft.AppendEntriesRequest) (response raft.AppendEntriesResponse) {
				request.RPCHeader = headerOf("n2", "n2")
				if err := peer.AppendEntries("n1", "n1", &request, &response); err != nil {
					t.Fatal(err)
				}
				return response
			}
			var entries []*raft.Log
			for index := uint64(2); index <= last; index++ {
				entries = append(entries, &raft.Log{Index: index, Term: 2, Data: []byte("x")})
			}
			send(raft.AppendEntriesRequest{Term: 2, PrevLogEntry: 1, PrevLogTerm: 1, Entries: entries, LeaderCommitIndex: committed})
			synctest.Wait()
			config := r.ReloadableConfig()
			config.TrailingLogs = last - committed + 1
			if err := r.ReloadConfig(config); err != nil {
				t.Fatal(err)
			}

			start, rejections, snapshotAt := min(next-1, last), 0, random.IntN(8)
			for ; next > 1; rejections++ {
				if rejections == snapshotAt {
					if err := r.Snapshot().Error(); err != nil {
						t.Fatal(err)
					}
				}
				term := uint64(2)
				if next-1 > common {
					term = 3
				}
				response := send(raft.AppendEntriesRequest{Term: 4, PrevLogEntry: next - 1, PrevLogTerm: term})
				if response.Success {
					break
				}
				next = max(min(next-1, response.LastLog+1), 1) // as in Raft's replicateTo
			}
			if found := next - 1; found < committed || found > common || common-found > start-common || rejections > bits.Len64(start-common)+2 {
				t.Fatalf("committed %d, common %d, last %d: from %d, the leader found %d after %d rejections", committed, common, last, start, found, rejections)
			}
		})
	}
}

// TestLimitsOfBackingUp: the follower has a snapshot at entry 20, and uncommitted entries of term 2
// up to 100.
func TestLimitsOfBackingUp(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		m.receiveSnapshot(2, entryID{20, 2})
		m.receiveEntries(2, entryID{20, 2}, 100, 0)
		for _, step := range []struct {
			rule     string
			term     uint64
			previous entryID
			want     uint64
		}{
			{"an accepted request is not edited", 4, entryID{50, 2}, 100},
			{"a search starts with one entry", 4, entryID{80, 3}, 79},
			{"a later entry restarts it", 4, entryID{90, 3}, 89},
			{"so does a later term", 5, entryID{70, 3}, 69},
			{"it stops at the snapshot", 5, entryID{30, 3}, 20},
			{"only the leader passes the snapshot", 5, entryID{20, 3}, 100},
			{"below the snapshot, it stops at the first entry", 5, entryID{19, 3}, 1},
		} {
			if got := m.receiveEntries(step.term, step.previous, 0, 0).LastLog; got != step.want {
				t.Errorf("%s: LastLog = %d, want %d", step.rule, got, step.want)
			}
		}
	})
}
