package consensus

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// TestMajority: only voters count, and this node only if it is a voter.
func TestMajority(t *testing.T) {
	voter := func(id string) raft.Server { return raft.Server{ID: raft.ServerID(id)} }
	nonvoter := func(id string) raft.Server { return raft.Server{ID: raft.ServerID(id), Suffrage: raft.Nonvoter} }
	for _, c := range []struct {
		name    string
		servers []raft.Server
		has     string
		want    bool
	}{
		{"no servers", nil, "", false},
		{"one of one", []raft.Server{voter("a")}, "a", true},
		{"one of two", []raft.Server{voter("a"), voter("b")}, "a", false},
		{"two of three", []raft.Server{voter("a"), voter("b"), voter("c")}, "ac", true},
		{"two of four", []raft.Server{voter("a"), voter("b"), voter("c"), voter("d")}, "ac", false},
		{"one of three voters, and all non-voters", []raft.Server{voter("a"), voter("b"), voter("c"), nonvoter("d"), nonvoter("e")}, "ade", false},
		{"two of three voters, and no non-voter", []raft.Server{voter("a"), voter("b"), voter("c"), nonvoter("d"), nonvoter("e")}, "ab", true},
		{"only non-voters", []raft.Server{nonvoter("d")}, "d", false},
		{"one of two voters, and this node as a non-voter", []raft.Server{nonvoter("a"), voter("b"), voter("c")}, "ab", false},
	} {
		got := Majority(c.servers, func(id raft.ServerID) bool {
			for _, r := range c.has {
				if string(r) == string(id) {
					return true
				}
			}
			return false
		})
		if got != c.want {
			t.Errorf("%s: %v, want %v", c.name, got, c.want)
		}
	}
}

// TestProveRejectsEarlierTerm: a node is the leader again in a later term, but the caller still
// holds the earlier one. The node may not have applied what another leader acknowledged in between.
func TestProveRejectsEarlierTerm(t *testing.T) {
	t.Parallel()
	p, err := startedIn(t, func(*datadir.Dir) error { return nil })
	if err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the node is the leader", func() bool { return p.LeadsIn(p.Raft.CurrentTerm()) })
	term := p.Raft.CurrentTerm()
	if err := p.ProveLeadership(term, nil); err != nil {
		t.Errorf("ProveLeadership in the current term: %v", err)
	}
	if err := p.ProveLeadership(term-1, nil); !errors.Is(err, errs.ErrNotLeader) {
		t.Errorf("for an earlier term: %v; want %v", err, errs.ErrNotLeader)
	}
	if err := p.Shutdown(); err != nil {
		t.Error(err)
	}
}

// TestLateHeartbeatResponseIsIgnored: a heartbeat counts from when it was sent, and only in its own
// term. A late response to an older heartbeat does not replace a newer one.
func TestLateHeartbeatResponseIsIgnored(t *testing.T) {
	h := NewHeartbeats()
	first := h.begin()
	proof := h.begin()
	second := h.begin()
	next := h.Next()
	h.Note("b", Heartbeat{Term: 2, Begun: second})
	select {
	case <-next:
	default:
		t.Error("the channel of Next is open after a heartbeat was confirmed")
	}
	h.Note("b", Heartbeat{Term: 2, Begun: first, Heard: time.Now()})
	if k, ok := h.Of("b", 2); !ok || k.Begun != second || k.Begun < proof {
		t.Errorf("a late response replaced a newer one: %+v", k)
	}
	if _, ok := h.Of("b", 3); ok {
		t.Error("a heartbeat of term 2 counts in term 3")
	}
	h.Note("b", Heartbeat{Term: 1, Begun: h.begin()})
	if k, ok := h.Of("b", 2); !ok || k.Begun != second {
		t.Errorf("a heartbeat of term 1 replaced one of term 2: %+v", k)
	}
	if _, ok := h.Of("c", 2); ok {
		t.Error("a node that never responded has a confirmed heartbeat")
	}
	h.Retain(func(id raft.ServerID) bool { return id != "b" })
	if _, ok := h.Of("b", 2); ok {
		t.Error("a removed member still has a confirmed heartbeat")
	}
}
