package fanout_test

import (
	"testing"
	"testing/synctest"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
)

// TestTakeOverKeepsTheFirstStagedChange: the feed runs while its mirror is taken over.
func TestTakeOverKeepsTheFirstStagedChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hooks := fanout.Internal(private.Key{})
		m, feed := fedMirror(t)
		source, feedSource := fedMirror(t)
		feedSource(commitState("c", "a"))
		feedSource(func(w *fanout.MirrorWriter) { w.Apply(&fanout.Event{Op: fanout.Put, Key: "a", Revision: 5}) })
		synctest.Wait()
		feed(func(w *fanout.MirrorWriter) {
			_ = hooks.TakeOver(t.Context(), w, source, nil, func(_, _ *fanout.State, _ error) error { return nil })
		})
		synctest.Wait()
		hooks.TakeState(m)
		feedSource(func(w *fanout.MirrorWriter) {
			w.Apply(&fanout.Event{Op: fanout.Put, Key: "b", Revision: 8})
			w.Commit(8)
		})
		synctest.Wait()
		if _, first := hooks.TakeState(m); first != 5 {
			t.Errorf("the first change is at revision %d, want 5", first)
		}
		source.Close()
	})
}
