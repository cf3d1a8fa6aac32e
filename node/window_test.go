package node

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestWindowOfTheLeader: small writes beyond the window wait without entering the log, and renewals pass them.
func TestWindowOfTheLeader(t *testing.T) {
	t.Parallel()
	n, ctx := lead(t, singleInMemory(t)), wait.Bounded(t)
	if _, err := n.Put(ctx, "held", nil, TTL(time.Hour)); err != nil {
		t.Fatal(err)
	}
	term, _ := n.currentTerm()
	for range cap(term.window) {
		term.window <- struct{}{}
	}

	soon, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	if _, err := n.Put(soon, "late", nil); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("a put that found no room returned %v, want a timeout without an effect", err)
	}
	<-soon.Done()
	if _, err := n.Put(soon, "late", nil); errors.Is(err, ErrBusy) {
		t.Errorf("a put after its deadline returned %v, on which callers retry", err)
	}
	_, err := n.Batch(ctx, []Op{OpRenew("held", time.Hour)})
	if err := errors.Join(err, n.Renew(ctx, "held", time.Hour)); err != nil {
		t.Errorf("a renewal failed: %v", err)
	}
	if _, err := n.Put(ctx, "k", make([]byte, smallWrite+1)); err != nil {
		t.Errorf("a large put, which waits only for memory, failed: %v", err)
	}
	deposed := &leaderTerm{node: n, window: term.window, over: soon}
	if _, err := deposed.enterWindow(ctx, &fsm.Command{Op: fsm.CommandPut}); !errors.Is(err, ErrNotLeader) {
		t.Errorf("the wait ended with %v after the term, want ErrNotLeader", err)
	}

	// One place serves any number of writes, however each of them ends.
	var puts sync.WaitGroup
	for range 20 {
		puts.Go(func() {
			n.Put(soon, "late", nil)
			n.Delete(context.Background(), "missing")
			if _, err := n.Put(ctx, "k", nil); err != nil {
				t.Error(err)
			}
		})
	}
	term.window.leave()
	puts.Wait()
	n.Put(soon, "late", nil)
	if free, keys := cap(term.window)-len(term.window), n.Status().Keys; free != 1 || keys != 2 {
		t.Errorf("%d places are free and %d keys exist, want 1 and 2", free, keys)
	}
}

// A write that starts just before its deadline would only have an unknown outcome.
func TestWindowLeavesTimeForTheCommit(t *testing.T) {
	for freedAfter, want := range map[time.Duration]error{8 * time.Second: nil, 9500 * time.Millisecond: ErrBusy} {
		synctest.Test(t, func(t *testing.T) {
			term := &leaderTerm{window: make(window, 1), over: t.Context()}
			term.window <- struct{}{}
			time.AfterFunc(freedAfter, term.window.leave)
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			batch := fsm.Command{Op: fsm.CommandBatch, Batch: []fsm.Command{{Op: fsm.CommandRenew}, {Op: fsm.CommandPut}}}
			if _, err := term.enterWindow(ctx, &batch); !errors.Is(err, want) {
				t.Errorf("with room after %v of 10s, the error is %v, want %v", freedAfter, err, want)
			}
		})
	}
}
