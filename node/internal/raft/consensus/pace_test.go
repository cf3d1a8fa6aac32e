package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/walfiles"
)

// TestElectionTimeoutFollowsTheDisk: with a fast disk, neither a split vote nor a single pause
// changes the timeout. A slow disk or repeated failures stretch it, up to a limit and only until
// there is a leader.
func TestElectionTimeoutFollowsTheDisk(t *testing.T) {
	const timeout, fast = 250 * time.Millisecond, 5 * time.Millisecond
	for _, c := range []struct {
		name   string
		terms  int
		writes [3]time.Duration // in each term
		want   time.Duration
	}{
		{"a split vote", 2, [3]time.Duration{fast, fast, fast}, timeout},
		{"one pause", 1, [3]time.Duration{fast, fast, time.Minute}, timeout},
		{"a slow disk", 1, [3]time.Duration{160 * time.Millisecond, 160 * time.Millisecond, 160 * time.Millisecond}, 1280 * time.Millisecond},
		{"a very slow disk", 1, [3]time.Duration{time.Minute, time.Minute, time.Minute}, maxElection},
		{"four failed terms", 4, [3]time.Duration{fast, fast, fast}, 4 * timeout},
		{"a hundred failed terms", 100, [3]time.Duration{fast, fast, fast}, maxElection},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, transport := raft.NewInmemTransport("n1")
				r := startVoter(t, transport, timeout, hclog.NewNullLogger())
				p := &pace{timeout: timeout}
				p.start(r, "n1")
				for range c.terms {
					for i, took := range c.writes {
						p.wrote(time.Now().Add(-took), i == 0)
					}
				}
				if got := r.ReloadableConfig(); got.ElectionTimeout != c.want || got.HeartbeatTimeout != c.want {
					t.Errorf("during the election, the configuration is %+v; want timeouts of %v", got, c.want)
				}

				_, leader := raft.NewInmemTransport("n2")
				leader.Connect("n1", transport)
				header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("n2"), Addr: []byte("n2")}
				if err := leader.AppendEntries("n1", "n1", &raft.AppendEntriesRequest{RPCHeader: header, Term: 2}, new(raft.AppendEntriesResponse)); err != nil {
					t.Fatal(err)
				}
				if got := r.ReloadableConfig().HeartbeatTimeout; got != timeout {
					t.Errorf("with a leader, the heartbeat timeout is %v; want %v", got, timeout)
				}
			})
		})
	}
}

// TestStretchEndsWithItsRound: an election on a slow disk finds no quorum. When the quorum returns
// much later, the node must not wait for seconds between its attempts, nor still blame its disk.
func TestStretchEndsWithItsRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 250 * time.Millisecond
		_, transport := raft.NewInmemTransport("n1")
		r := startVoter(t, transport, timeout, hclog.NewNullLogger())
		p := &pace{timeout: timeout}
		p.start(r, "n1")
		for i := range 3 {
			p.wrote(time.Now().Add(-time.Second), i == 0)
		}
		time.Sleep(maxElection - time.Millisecond)
		if got := r.ReloadableConfig().ElectionTimeout; got != maxElection || !p.slowDisk.Load() {
			t.Errorf("during the round, the timeout is %v and slowDisk is %v; want %v and true", got, p.slowDisk.Load(), maxElection)
		}
		time.Sleep(maxElection)
		if got := r.ReloadableConfig().ElectionTimeout; got != timeout || p.slowDisk.Load() {
			t.Errorf("after the round, the timeout is %v and slowDisk is %v; want %v and false", got, p.slowDisk.Load(), timeout)
		}
	})
}

// slowVotes is a store whose writes call a function first.
type slowVotes struct {
	raft.StableStore
	during func()
}

func (s slowVotes) Set([]byte, []byte) error       { s.during(); return nil }
func (s slowVotes) SetUint64([]byte, uint64) error { s.during(); return nil }

// TestRoundOutlastsASlowWrite: a disk that was fast until now needs longer than the election
// timeout for each write of a vote. The round stays open during them, and ends afterward as usual.
func TestRoundOutlastsASlowWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout, write = 250 * time.Millisecond, 600 * time.Millisecond
		_, transport := raft.NewInmemTransport("n1")
		r := startVoter(t, transport, timeout, hclog.NewNullLogger())
		p := &pace{timeout: timeout}
		p.start(r, "n1")
		var slow []bool // at the end of each write
		votes := pacedVotes{slowVotes{during: func() { time.Sleep(write); slow = append(slow, p.slowDisk.Load()) }}, p}
		votes.SetUint64([]byte(raftstore.CurrentTerm), 2)
		votes.SetUint64([]byte("LastVoteTerm"), 2)
		votes.Set([]byte("LastVoteCand"), []byte("n2"))
		if got := r.ReloadableConfig().ElectionTimeout; got != electionWrites*write || !slow[1] || !slow[2] {
			t.Errorf("the timeout is %v, and slowDisk was %v; want %v, and true after the first write", got, slow, electionWrites*write)
		}
		time.Sleep(2 * electionWrites * write)
		if got := r.ReloadableConfig().ElectionTimeout; got != timeout || p.slowDisk.Load() {
			t.Errorf("after the round, the timeout is %v and slowDisk is %v; want %v and false", got, p.slowDisk.Load(), timeout)
		}
	})
}

// TestOnlyARepeatedTermIsNotStored: a vote has the number of the current term too. If it were
// skipped, the node could vote twice.
func TestOnlyARepeatedTermIsNotStored(t *testing.T) {
	withMember(t, func(t *testing.T, m *member) {
		for _, c := range []struct {
			key         string
			value, want uint64
		}{{raftstore.CurrentTerm, 1, 0}, {raftstore.CurrentTerm, 2, 2}, {walfiles.LastVoteTerm, 1, 1}} {
			votes := pacedVotes{raft.NewInmemStore(), &m.pace}
			must(t, votes.SetUint64([]byte(c.key), c.value))
			if got, _ := votes.GetUint64([]byte(c.key)); got != c.want {
				t.Errorf("in term 1, setting %s to %d stored %d, want %d", c.key, c.value, got, c.want)
			}
		}
	})
}
