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
)

// TestReadGate: a proof of leadership counts for the reads that came before it started. Reads that come
// during a proof share the next one, however many they are. If a proof fails, all its reads fail.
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
			t.Fatal("the reader that came before the proof was not let through")
		}
		if len(second) != 0 {
			t.Fatalf("%d readers were let through by a proof that began before they came", len(second))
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
				t.Fatalf("a reader got %v although the proof failed", err)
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
			t.Fatalf("a reader that gave up got %v", err)
		}
		verdicts <- nil
		<-begun
		verdicts <- nil
		if err := <-last; err != nil {
			t.Fatalf("the next reader got %v", err)
		}

		cancel()
		running.Wait()
		if err := gate.wait(t.Context()); !errors.Is(err, ErrClosed) {
			t.Fatalf("a reader after the end got %v", err)
		}
	})
}

// TestGetNeedsLeadership: if a node cannot prove that it leads, linearizable reads fail, by the Go API and
// over NATS. They could be out of date.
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

// TestReadBesideRestore: a restore starts after the node has proved its leadership and before the read.
// The read fails, because only this node may have the restored state. A stale read succeeds.
func TestReadBesideRestore(t *testing.T) {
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
		t.Errorf("read: %d, %v", v, err)
	}
	e, _ := n.currentTerm()
	b := n.backend(e)
	var coded *nats.Error
	if _, err := b.Get("k"); !errors.As(err, &coded) || coded.Code != nats.CodeUnavailable {
		t.Errorf("get over NATS: %v", err)
	}
	every, err := fanout.PatternFilter(">")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := b.List(every); !errors.As(err, &coded) || coded.Code != nats.CodeUnavailable {
		t.Errorf("list over NATS: %v", err)
	}
	if revision, err := b.Stands(); !errors.As(err, &coded) || coded.Code != nats.CodeUnavailable || revision != 0 {
		t.Errorf("the revision, over NATS: %d, %v", revision, err)
	}
	n.restore.gate.Open()
	var gone *protocol.GoneError
	if _, err := b.Since(every, 1<<40); !errors.As(err, &gone) {
		t.Errorf("since over NATS, from what there is not: %v", err)
	}
	if v, err := read(ctx, n, []ReadOption{Stale(0)}, get); err != nil || v != 1 {
		t.Errorf("stale read: %d, %v", v, err)
	}
	n.restore.gate.Open()
}

// TestNoReadsWithoutAState: a node that has applied nothing yet does not answer that there are no keys. While there is a
// leader, a read waits as long as its caller allows.
func TestNoReadsWithoutAState(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	empty := &Node{consensus: n.consensus, machine: fsm.New(fsm.Options{})}
	empty.reads.recovery.over = make(chan struct{})
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := empty.awaitRecovery(ctx, 0); !errors.Is(err, ErrBehind) || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a read: %v; want %v, when its time is up", err, ErrBehind)
	}
}

// TestRecoveryEndsWithTheRead: a read that comes when everything is applied succeeds, even if the node
// has not noticed the end of the recovery yet.
func TestRecoveryEndsWithTheRead(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
	put(t, n, "k", "v")
	restarted := &Node{config: n.config, consensus: n.consensus, machine: n.machine, members: n.members}
	restarted.reads.recovery.over = make(chan struct{})
	if err := restarted.recovering(); err != nil {
		t.Errorf("a read is refused: %v", err)
	}
	select {
	case <-restarted.reads.recovery.over:
	default:
		t.Error("the next one asks again")
	}
}

// TestWatchWhileClosing: the node closes while a watcher registers, at once or after it has waited for the recovery. The
// error says so, and is not only one of package fanout.
func TestWatchWhileClosing(t *testing.T) {
	t.Parallel()
	n := lead(t, inMemoryAlone(t))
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
