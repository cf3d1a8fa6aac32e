package node

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node/internal/membership"
)

// TestReadGate: a proof of leadership is valid for the reads that arrived before it started. Any number of
// reads that arrive during a proof share the next one. If a proof fails, all its reads fail.
func TestReadGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		begun, verdicts := make(chan struct{}), make(chan error)
		gate := newReadGate(func() error {
			begun <- struct{}{}
			return <-verdicts
		})
		var running sync.WaitGroup
		running.Go(func() { gate.run(ctx) })
		wait := func(n int) chan error {
			results := make(chan error, n)
			for range n {
				go func() { results <- gate.wait(ctx) }()
			}
			synctest.Wait()
			return results
		}

		first := wait(1)
		<-begun
		second := wait(1000)
		verdicts <- nil
		synctest.Wait()
		if len(first) != 1 || <-first != nil {
			t.Fatal("the reader that arrived before the proof was not released")
		}
		if len(second) != 0 {
			t.Fatalf("%d readers were released by a proof that started before they arrived", len(second))
		}
		<-begun
		failure := errors.New("another leads")
		verdicts <- failure
		synctest.Wait()
		if len(second) != 1000 {
			t.Fatalf("%d of 1000 readers share the second proof", len(second))
		}
		for range 1000 {
			if err := <-second; !errors.Is(err, failure) {
				t.Fatalf("a reader got %v, want the error of the failed proof", err)
			}
		}

		// If one reader gives up, the proof continues for the others.
		hasty, giveUp := context.WithCancel(ctx)
		gone := make(chan error, 1)
		go func() { gone <- gate.wait(hasty) }()
		<-begun
		last := wait(1)
		giveUp()
		if err := <-gone; !errors.Is(err, context.Canceled) {
			t.Fatalf("a canceled reader got %v, want context.Canceled", err)
		}
		verdicts <- nil
		<-begun
		verdicts <- nil
		if err := <-last; err != nil {
			t.Fatalf("the next reader got %v, want nil", err)
		}

		cancel()
		running.Wait()
		if err := gate.wait(t.Context()); !errors.Is(err, ErrClosed) {
			t.Fatalf("a reader of a closed gate got %v, want ErrClosed", err)
		}
	})
}

// TestOnlyCrowdsAtNonvotersWait: a query to the leader is delayed only at a non-voter, and only after a shared one.
func TestOnlyCrowdsAtNonvotersWait(t *testing.T) {
	for _, c := range []struct {
		nonvoter bool
		reads    int
		want     time.Duration
	}{{false, 1, 0}, {false, 64, 0}, {true, 1, 0}, {true, 2, time.Millisecond}, {true, 64, 10 * time.Millisecond}} {
		synctest.Test(t, func(t *testing.T) {
			n := new(Node)
			n.config.Nonvoter = c.nonvoter
			gate := newReadGate(func() error { return nil })
			gate.pause = n.sharedQueryPause
			for range c.reads {
				go gate.wait(t.Context())
			}
			synctest.Wait()
			go gate.run(t.Context())
			synctest.Wait()
			began := time.Now()
			if err := gate.wait(t.Context()); err != nil || time.Since(began) != c.want {
				t.Errorf("%+v: the next read returned %v after %v", c, err, time.Since(began))
			}
		})
	}
}

// TestGetNeedsLeadership: if a node cannot prove its leadership, linearizable reads fail in the Go API and over
// NATS, because they could be stale.
func TestGetNeedsLeadership(t *testing.T) {
	n := lead(t, single(t))
	put(t, n, "k", "v")
	n.reads.mu.Lock()
	n.reads.prove = func() error { return ErrNotLeader }
	n.reads.mu.Unlock()
	if e, err := n.Get(wait.Bounded(t), "k"); !errors.Is(err, ErrNotLeader) {
		t.Errorf("get: %q, %v; want ErrNotLeader", e.Value, err)
	}
	conn := natstest.Connect(t, n.NATSURL())
	var reply *natsgo.Msg
	wait.Eventually(t, "the node replies", func() bool {
		var err error
		reply, err = conn.RequestWithContext(wait.Bounded(t), "kv.get.k", nil)
		return err == nil
	})
	if code := reply.Header.Get("Nats-Service-Error-Code"); code != "503" {
		t.Errorf("request: code %q and %q; want 503", code, reply.Data)
	}
}

// TestReadDuringRestore: a restore starts between the proof of leadership and the read. The read fails, because
// this node may be the only one with the restored state. A stale read succeeds.
func TestReadDuringRestore(t *testing.T) {
	t.Parallel()
	ctx := wait.Bounded(t)
	n := lead(t, single(t))
	put(t, n, "k", "v")
	get := func() (int, error) {
		if err := n.restore.gate.Close(ctx); err != nil {
			t.Fatal(err)
		}
		return 1, nil
	}
	if v, err := read(ctx, n, nil, get); !errors.Is(err, ErrRestoring) || v != 0 {
		t.Errorf("read = %d, %v; want ErrRestoring", v, err)
	}
	e, _ := n.currentTerm()
	b := n.backend(e)
	var codedWrite *nats.Error
	if _, err := b.Get("k"); !errors.As(err, &codedWrite) || codedWrite.Code != nats.CodeUnavailable {
		t.Errorf("get over NATS = %v, want CodeUnavailable", err)
	}
	every, err := fanout.PatternFilter(">")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.List(every); !errors.As(err, &codedWrite) || codedWrite.Code != nats.CodeUnavailable {
		t.Errorf("list over NATS = %v, want CodeUnavailable", err)
	}
	if revision, err := b.Stands(); !errors.As(err, &codedWrite) || codedWrite.Code != nats.CodeUnavailable || revision != 0 {
		t.Errorf("revision over NATS = %d, %v; want CodeUnavailable", revision, err)
	}
	n.restore.gate.Open()
	var gone *protocol.GoneError
	if _, err := b.Since(every, 1<<40); !errors.As(err, &gone) {
		t.Errorf("since a future revision over NATS = %v, want an error that the changes are gone", err)
	}
	if v, err := read(ctx, n, []ReadOption{Stale(0)}, get); err != nil || v != 1 {
		t.Errorf("stale read = %d, %v; want 1", v, err)
	}
	n.restore.gate.Open()
}

// TestNoReadsBeforeFirstApply: a node that has applied nothing does not report an empty store. While there is a
// leader, a read waits until its context is done.
func TestNoReadsBeforeFirstApply(t *testing.T) {
	t.Parallel()
	n := lead(t, singleInMemory(t))
	empty := &Node{members: new(membership.Members), consensus: n.consensus, machine: fsm.New(fsm.Options{})}
	empty.reads.recovery.over = make(chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := empty.awaitRecovery(ctx, 0); !errors.Is(err, ErrBehind) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("read = %v; want %v after its timeout", err, ErrBehind)
	}
}

// TestReadEndsRecovery: a read succeeds once everything is applied, even if the node has not yet noticed that
// recovery is over.
func TestReadEndsRecovery(t *testing.T) {
	t.Parallel()
	n := lead(t, singleInMemory(t))
	put(t, n, "k", "v")
	restarted := &Node{config: n.config, consensus: n.consensus, machine: n.machine, members: n.members}
	restarted.reads.recovery.over = make(chan struct{})
	if err := restarted.recovering(); err != nil {
		t.Errorf("a read was rejected: %v", err)
	}
	select {
	case <-restarted.reads.recovery.over:
	default:
		t.Error("the recovery is not marked as over, so the next read would check again")
	}
}

// TestWatchWhileClosing: the node closes while a watcher registers, either immediately or after it has waited
// for recovery. The error wraps this package's ErrClosed as well as fanout's.
func TestWatchWhileClosing(t *testing.T) {
	t.Parallel()
	n := lead(t, singleInMemory(t))
	for _, answers := range [][]error{{fanout.ErrClosed}, {ErrBehind, fanout.ErrClosed}} {
		_, err := n.watch(wait.Bounded(t), func() (_ *fanout.Watcher, err error) {
			err, answers = answers[0], answers[1:]
			return nil, err
		})
		if !errors.Is(err, ErrClosed) || !errors.Is(err, fanout.ErrClosed) {
			t.Errorf("watch: %v; want %v", err, ErrClosed)
		}
	}
}
