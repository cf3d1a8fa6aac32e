package membership

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// leading is a host that has not noticed yet that its term is over.
type leading struct {
	Host
	term uint64
}

func (h leading) AwaitLeadership(context.Context) (uint64, <-chan struct{}, error) {
	return h.term, nil, nil
}

// TestChangeFailsAfterTermEnds: Raft has lost leadership, but the node has not noticed yet. Its
// configuration may contain a change that was never committed, so a retry of that change must not
// report success.
func TestChangeFailsAfterTermEnds(t *testing.T) {
	t.Parallel()
	log, life := wait.Logger(t), lifecycle.New()
	store, err := raftstore.Open(nil, consensus.RaftLogger(log), life.Fail)
	if err != nil {
		t.Fatal(err)
	}
	identity := datadir.NewIdentityFile(datadir.Identity{Node: "n1", Directory: "d"})
	c := consensus.New(store, consensus.Options{
		ID: "n1", ElectionTimeout: time.Second, Logger: log,
		Auth: transport.NewPeerAuth(transport.PeerAuthOptions{
			Self: identity, Recent: time.Minute, Logger: log,
			Fail: life.Fail, Closed: func(string, bool) {},
		}),
	})
	if err := c.Start(t.Context(), nil, fsm.New(fsm.Options{}), silent{}); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the node is the leader", func() bool { return c.LeadsIn(c.Raft.CurrentTerm()) })
	n := New(Options{Consensus: c, ID: "n1"}, leading{term: c.Raft.CurrentTerm()}, log, life)
	if err := n.Promote(t.Context(), "n1"); err != nil {
		t.Errorf("Promote on the leader: %v", err)
	}
	if err := c.Shutdown(); err != nil {
		t.Fatal(err)
	}
	if err := n.Promote(t.Context(), "n1"); !errors.Is(err, errs.ErrNotLeader) {
		t.Errorf("afterwards: %v; want %v", err, errs.ErrNotLeader)
	}
}
