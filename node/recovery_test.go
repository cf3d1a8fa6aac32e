package node

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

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
