package fanouttest

import "errors"

// TB is the part of [testing.TB] that [Receiver.Check] needs. Property tests have it as well.
type TB interface {
	Helper()
	Errorf(format string, args ...any)
}

// Check runs all checks and reports those that fail. through is the revision up to which the receiver should
// have everything; see [Receiver.ReliableOrFlagged]. If the watcher was drained, use [Log.Last]. If it was
// stopped before, use [Receiver.Through].
func (r *Receiver) Check(t TB, through uint64) {
	t.Helper()
	for _, err := range r.checks(through) {
		if err != nil {
			t.Errorf("%v", err)
		}
	}
}

// Verify runs all checks and returns the errors of those that fail, joined, or nil. See [Receiver.Check].
func (r *Receiver) Verify(through uint64) error {
	return errors.Join(r.checks(through)...)
}

// checks makes the checks that apply to the receiver. If its watcher ended with [fanout.ErrLagged],
// they apply to what came before.
func (r *Receiver) checks(through uint64) []error {
	if err := r.log.Err(); err != nil {
		return []error{err}
	}
	if r.history().cancelled() {
		through = min(through, r.Through())
	}
	all := []error{
		r.Genuine(),
		r.Ordered(),
		r.Unique(),
		r.Whole(through),
		r.Exact(),
		r.Chained(),
	}
	if !r.unmarked {
		all = append(all, r.ReliableOrFlagged(through), r.Converged(through))
	}
	return all
}
