package reads

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/cluster/health"
	"github.com/watchcast/watchcast/node/internal/cluster/membership"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// Options holds what [Reads] needs from its node. No pointer or function may be nil.
type Options struct {
	Consensus *consensus.Participant
	Machine   *fsm.FSM
	Members   *membership.Members
	Restore   *consensus.Gate // closed during a restore
	Life      *lifecycle.Life

	ElectionTimeout time.Duration
	ChangeTimeout   time.Duration // how long a new node waits for its cluster
	Nonvoter        bool

	Term      func() *Term                    // returns nil unless the node serves as the leader
	Clock     func() (protocol.Reading, bool) // returns false unless the node is a leader with a clock
	Verdict   func() health.Verdict
	AskLeader func(*http.Request) (*http.Response, error)
}

// Reads makes the reads of one node wait. Any goroutine may call its methods.
type Reads struct {
	o        Options
	leader   *gate // for linearizable reads on the leader
	follower *gate // for linearizable reads on a follower
	recovery recovery

	// Of the follower's last catch-up; see [Reads.CatchUpPromptly].
	slow        atomic.Bool
	leaderClock atomic.Pointer[string]
}

// New returns the Reads of a node. It starts nothing.
func New(o Options) *Reads {
	r := &Reads{o: o, recovery: recovery{over: make(chan struct{})}}
	r.leader, r.follower = newGate(r.proveLeadership), newGate(r.catchUpWithLeader)
	r.follower.pause = r.sharedQueryPause
	return r
}

// Start starts the goroutines. Raft must be running.
func (r *Reads) Start() {
	r.o.Life.Spawn("reads", r.leader.run)
	r.o.Life.Spawn("follower reads", r.follower.run)
	r.startRecovery()
}

// Linearize waits until this node's state includes every write that was acknowledged before the
// call. It works on the leader and on followers.
func (r *Reads) Linearize(ctx context.Context) error {
	if t := r.o.Term(); t != nil {
		return r.leader.wait(ctx)
	}
	return r.follower.wait(ctx)
}

// Await waits until the node has applied a revision.
func (r *Reads) Await(ctx context.Context, revision uint64) error {
	if r.o.Life.Closing() {
		return errs.ErrClosed
	}
	ctx, cancel := r.o.Life.UntilClose(ctx)
	defer cancel()
	if err := r.AwaitFirstState(ctx); err != nil {
		return err
	}
	err := r.o.Machine.Await(ctx, revision)
	if err != nil && !errors.Is(err, errs.ErrClosed) {
		return fmt.Errorf("%w: it is at revision %d, not yet at %d: %w", errs.ErrBehind, r.o.Machine.Revision(), revision, err)
	}
	return err
}

// UnlessRestoring calls get, and discards the result with [errs.ErrRestoring] if a backup is being
// restored. The restore may have started after this node proved its leadership, and a follower can
// serve the backup before this node does.
func UnlessRestoring[T any](r *Reads, get func() (T, error)) (T, error) {
	v, err := get()
	if r.o.Restore.IsClosed() {
		var none T
		return none, errs.ErrRestoring
	}
	return v, err
}
