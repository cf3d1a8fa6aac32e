package proposer

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
)

// Options holds what a [Proposer] needs from its node. No pointer or function may be nil.
type Options struct {
	Consensus *consensus.Participant
	Machine   *fsm.FSM
	Quota     *fsm.Quota
	Restore   *consensus.Gate // closed while a restore blocks writes
	Life      *lifecycle.Life
	Logger    *slog.Logger

	Ring          fanout.RingOptions // limits large batches; MaxBytes must be set
	QueueBytes    int64              // the memory for writes from NATS that wait for their turn
	PublishBytes  int64              // what those without a reply subject may take in addition
	MaxDataBytes  int64              // the limit of Quota, for the log
	MaxEventValue func() int         // the longest value that fits in a NATS message now; must not block
	RestartKey    string             // a full store still accepts this key, with a TTL and a short value
	Tick          time.Duration      // see [TickPeriod]
	StoppedClock  bool               // only [Term.SetTime] changes the time; for tests

	ShutdownCause func() error // explains Raft's shutdown
}

// Proposer holds the state that outlasts a term.
type Proposer struct {
	o          Options
	full       fullWarning
	prefixFull fullWarning
}

// New returns the Proposer of a node. It starts nothing.
func New(o Options) *Proposer { return &Proposer{o: o} }

// Term proposes the writes of one term in which the node is the leader.
type Term struct {
	*Proposer
	number   uint64          // Raft's term
	over     context.Context // canceled when the node loses leadership
	clock    clock
	attempts attempts
	renewals renewals
	queue    *queue
	skipping atomic.Int64 // see maxSkipping
}

// NewTerm returns a term that lasts until ctx ends.
func (p *Proposer) NewTerm(ctx context.Context) *Term {
	t := &Term{Proposer: p, over: ctx, clock: clock{moved: make(chan struct{}, 1)}}
	t.queue = newQueue(t.apply, p.o.QueueBytes, p.o.PublishBytes)
	context.AfterFunc(ctx, t.queue.close)
	return t
}

// Begin sets Raft's term, and starts the clock at the state's time. Call it once all entries of
// earlier terms are applied, and before any other method. After that, any goroutine may use t.
func (t *Term) Begin(number uint64) {
	t.number = number
	t.SetTime(t.o.Machine.Time())
}
