package proposer

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/kv/sizes"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

const (
	largeValue   = 64 << 10
	testQuota    = 1 << 20
	testMaxValue = 2 * testQuota
)

// leader is a term of a single voter, with real Raft in memory and without a node. A write from
// [Term.Start] stays in flight until the test calls Wait.
type leader struct {
	*Term
	t      *testing.T
	depose func() // ends the term's context; Raft keeps running
	resume func() // lets a stalled leader apply entries
}

// withLeader runs a test in a synctest bubble, with a new cluster in the first log format.
func withLeader(t *testing.T, test func(*testing.T, *leader)) {
	withStalledLeader(t, func(t *testing.T, l *leader) {
		l.resume()
		test(t, l)
	})
}

// withStalledLeader is like withLeader, but writes only enter the log, and are not applied until
// the test calls resume.
func withStalledLeader(t *testing.T, test func(*testing.T, *leader)) {
	synctest.Test(t, func(t *testing.T) {
		wait.LimitBubble(t)
		machine, host := fsm.New(fsm.Options{}), make(stallingHost)
		raft := startRaft(t, machine, host)
		p := New(Options{
			MaxEventValue: func() int { return fsm.MaxValueLimit },
			Consensus:     raft,
			Machine:       machine,
			Quota:         fsm.NewQuota(machine, testQuota, nil),
			QueueBytes:    testQuota,
			Restore:       new(consensus.Gate),
			Life:          lifecycle.New(),
			Logger:        slog.New(slog.DiscardHandler),
			Ring:          fanout.RingOptions{MaxBytes: fanout.DefaultMaxBytes},
			MaxDataBytes:  testQuota,
			RestartKey:    "restart",
			Tick:          TickPeriod,
			ShutdownCause: func() error { return errs.ErrClosed },
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		term := p.NewTerm(ctx)
		term.Begin(raft.CurrentTerm())
		first := term.apply(fsm.Command{Op: fsm.CommandInit, Format: fsm.LatestFormat, Cluster: fsm.Cluster{ID: "c", MaxValueBytes: testMaxValue}})
		synctest.Wait()
		resume := sync.OnceFunc(func() {
			close(host)
			wantError(t, "the first command", errorOf(first.Wait()), nil)
		})
		defer resume()
		test(t, &leader{term, t, cancel, resume})
	})
}

// startRaft returns once its single voter is the leader.
func startRaft(t *testing.T, machine *fsm.FSM, host consensus.Host) *consensus.Participant {
	store, err := raftstore.Open(nil, hclog.NewNullLogger(), func(err error) { t.Error(err) })
	if err != nil {
		t.Fatal(err)
	}
	log, self := slog.New(slog.DiscardHandler), datadir.NewIdentityFile(datadir.Identity{Node: "n1", Directory: "d1"})
	raft := consensus.New(store, consensus.Options{
		ID:              "n1",
		ElectionTimeout: time.Second,
		MaxLogBytes:     consensus.MinLogBytes,
		Auth:            transport.NewPeerAuth(transport.PeerAuthOptions{Self: self, Logger: log}),
		Logger:          log,
	})
	if err := raft.Start(t.Context(), nil, machine, host); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { wantError(t, "stopping Raft", errors.Join(raft.Raft.Shutdown().Error(), raft.Stop()), nil) })
	<-raft.Leaders
	return raft
}

// stallingHost blocks Raft's apply goroutine after the first command, until it is closed.
type stallingHost chan struct{}

func (h stallingHost) RecordClusterID(string)                     { <-h }
func (stallingHost) FailNewer(*fsm.NewerError)                    {}
func (stallingHost) StopErr() error                               { return nil }
func (stallingHost) AwaitPublished(uint64, <-chan struct{}) error { return nil }

// write returns the error of [Term.Write], which gets a minute.
func (l *leader) write(c fsm.Command) error {
	ctx, cancel := context.WithTimeout(l.t.Context(), time.Minute)
	defer cancel()
	return errorOf(l.Write(ctx, "caller", c))
}

// wantEntries checks how many entries do adds to the log.
func (l *leader) wantEntries(want uint64, do func()) {
	l.t.Helper()
	synctest.Wait()
	before := l.o.Consensus.LastIndex()
	do()
	synctest.Wait()
	if got := l.o.Consensus.LastIndex() - before; got != want {
		l.t.Errorf("the log grew by %d entries, want %d", got, want)
	}
}

// wantHeld checks that no write is waiting, and that those in flight are these commands.
func (l *leader) wantHeld(inFlight ...fsm.Command) {
	l.t.Helper()
	synctest.Wait()
	var weight int64
	for _, c := range inFlight {
		weight += sizes.WriteWeight + sizeOf(&c)
	}
	if waiting, got := l.Held(); waiting != 0 || got != weight {
		l.t.Errorf("%d writes are waiting, and those in flight weigh %d; want 0 and %d", waiting, got, weight)
	}
}

func putOf(key string, size int) fsm.Command {
	return fsm.Command{Op: fsm.CommandPut, Key: key, Value: make([]byte, size)}
}

func expiring(key string, ttl time.Duration) fsm.Command {
	return fsm.Command{Op: fsm.CommandPut, Key: key, TTL: ttl}
}

func renewalOf(key string) fsm.Command {
	return fsm.Command{Op: fsm.CommandRenew, Key: key, TTL: time.Hour}
}

func errorOf[T any](_ T, err error) error { return err }

func coded(code protocol.Code) error { return &protocol.Error{Code: code} }

func wantError(t *testing.T, what string, got, want error) {
	t.Helper()
	if !errors.Is(got, want) {
		t.Errorf("%s returned %v, want %v", what, got, want)
	}
}

// start proposes a command as the NATS service does for a request with a reply subject. It returns
// once the command has its turn.
func (l *leader) start(c fsm.Command) service.Pending { return <-l.send("client", c) }

// send passes a command to [Term.Start]. The channel gets a rejection as a write that has failed.
func (l *leader) send(sender string, c fsm.Command) <-chan service.Pending {
	started := make(chan service.Pending, 1)
	l.Start(sender, c, func(p service.Pending, err error) {
		if err != nil {
			p = pending{err: err}
		}
		started <- p
	})
	return started
}

// fill puts a write in flight that takes a sender's whole share, and returns the function that ends
// it.
func (l *leader) fill(sender string) (end func()) {
	l.queue.mu.Lock()
	defer l.queue.mu.Unlock()
	c := putOf("", loneShare-sizes.WriteWeight)
	t := l.queue.take(l.queue.laneOf(sender), &c)
	return func() { t.leave(false) }
}
