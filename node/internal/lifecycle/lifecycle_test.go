package lifecycle

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// TestClose: components stop once, in reverse order. Every call to Close waits for that and returns
// the same error.
func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New()
		var ended []string
		goOn := make(chan struct{})
		l.OnClose("log", func() error { ended = append(ended, "log"); return errors.New("disk full") })
		l.Spawn("reader", func(ctx context.Context) { <-ctx.Done(); <-goOn; ended = append(ended, "reader") })
		begin := func() func() bool { return func() bool { ended = append(ended, "rest"); return true } }
		results := make(chan error, 2)
		for range 2 {
			go func() { results <- l.Close(begin) }()
		}
		synctest.Wait()
		if len(results) > 0 || !l.Closing() || l.Context().Err() == nil || l.Ending() != "reader" {
			t.Errorf("returned calls = %d, Closing = %v, Ending = %q; want 0, true and reader", len(results), l.Closing(), l.Ending())
		}
		close(goOn)
		for range 2 {
			if err := <-results; err == nil || !strings.Contains(err.Error(), "stop log: disk full") {
				t.Errorf("Close: %v", err)
			}
		}
		if want := []string{"reader", "log", "rest"}; !slices.Equal(ended, want) {
			t.Errorf("components were closed in the order %q; want %q", ended, want)
		}
	})
}

// TestStayOpen: Close waits for calls that started before it. Later calls are rejected.
func TestStayOpen(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := New()
		l.OnClose("calls", func() error { l.AwaitCalls(); return nil })
		if err := l.StayOpen(); err != nil {
			t.Fatal(err)
		}
		closed := make(chan error, 1)
		go func() { closed <- l.Close(func() func() bool { return func() bool { return true } }) }()
		synctest.Wait()
		if err := l.StayOpen(); !errors.Is(err, errs.ErrClosed) {
			t.Errorf("StayOpen during Close = %v, want ErrClosed", err)
		}
		if len(closed) > 0 {
			t.Error("Close returned before the call had finished")
		}
		l.Done()
		if err := <-closed; err != nil {
			t.Error(err)
		}
	})
}

func TestFail(t *testing.T) {
	l := New()
	if l.Err() != nil {
		t.Error("a new lifecycle already has an error")
	}
	l.Fail(errs.ErrStorage)
	l.Fail(errs.ErrBroker)
	wait.Receive(t, "Failed signals the failure", l.Failed())
	if err := l.Err(); !errors.Is(err, errs.ErrStorage) {
		t.Errorf("Err = %v, want ErrStorage", err)
	}
}
