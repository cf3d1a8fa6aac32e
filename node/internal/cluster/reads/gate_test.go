package reads

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestReadGate: a proof of leadership is valid for the reads that arrived before it started. Any
// number of reads that arrive during a proof share the next one. If a proof fails, all its reads
// fail.
func TestReadGate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		begun, verdicts := make(chan struct{}), make(chan error)
		gate := newGate(func() error {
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
		if err := gate.wait(t.Context()); !errors.Is(err, errs.ErrClosed) {
			t.Fatalf("a reader of a closed gate got %v, want ErrClosed", err)
		}
	})
}

// TestOnlyCrowdsAtNonvotersWait: a query to the leader is delayed only at a non-voter, and only
// after a shared one.
func TestOnlyCrowdsAtNonvotersWait(t *testing.T) {
	for _, c := range []struct {
		nonvoter bool
		reads    int
		want     time.Duration
	}{{false, 1, 0}, {false, 64, 0}, {true, 1, 0}, {true, 2, time.Millisecond}, {true, 64, 10 * time.Millisecond}} {
		synctest.Test(t, func(t *testing.T) {
			gate := newGate(func() error { return nil })
			gate.pause = New(Options{Nonvoter: c.nonvoter}).follower.pause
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
