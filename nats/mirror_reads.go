package nats

import (
	"cmp"
	"context"
	"errors"
	"iter"
	"time"

	"github.com/watchcast/watchcast/fanout"
)

// maxApplyTime is how long apply may hold up the reads before the mirror is stale. A change can wait
// for two calls, which must fit into the 5 s within which a mirror is current or stale.
const maxApplyTime = 2 * time.Second

var errSlowApply = errors.New("nats: apply is taking too long to keep up with the changes")

// acceptedView holds the states that apply has accepted; see fanout/mirror_view.go.
type acceptedView interface {
	Attach(stored *fanout.Mirror) (accepted *fanout.Mirror)
	Show(opened *fanout.State, cluster string)
	Advance(stored *fanout.State)
	Skip(accepted uint64)
	Lag() error
}

// Get returns a copy of the value of key in [ReportingMirror.State], or false if there is none.
func (m ReportingMirror) Get(key string) (value []byte, ok bool) { return m.State().Get(key) }

// State returns the last state that apply has accepted, with its sealed values opened. Inside apply,
// that is still the previous one. It takes no lock, and also works after Close.
func (m ReportingMirror) State() *fanout.State { return cmp.Or(m.accepted, m.Mirror).State() }

// Changes is like [fanout.Mirror.Changes], but yields the changes between the results of
// [ReportingMirror.State]. The loop also ends if apply has ended its goroutine.
func (m ReportingMirror) Changes(ctx context.Context) iter.Seq[[]*fanout.Event] {
	return cmp.Or(m.accepted, m.Mirror).Changes(ctx)
}

// Wait blocks until [ReportingMirror.State] includes a revision, and fails if apply has rejected
// it; see [ReportingMirror.WaitApplied]. apply must not call it.
func (m ReportingMirror) Wait(ctx context.Context, revision uint64) error {
	if m.accepted == nil {
		return m.Mirror.Wait(ctx, revision)
	}
	return m.WaitApplied(ctx, revision)
}

// showAgain shows a state whose keys apply has already accepted. It prefers the new events, because
// those of a cache file have no time.
func (a *applier) showAgain(s *fanout.State) {
	if opened, err := a.opener.Open(s); err == nil {
		a.view.Show(opened, s.ClusterID())
	} else {
		a.view.Advance(s)
	}
}

// staleIfSlow makes the mirror stale unless there is a new result within [maxApplyTime].
func (a *applier) staleIfSlow() *time.Timer {
	last := a.result.Load()
	return time.AfterFunc(maxApplyTime, func() {
		next := *last
		next.slow, next.replaced = errSlowApply, make(chan struct{})
		if a.result.CompareAndSwap(last, &next) {
			close(last.replaced)
		}
	})
}
