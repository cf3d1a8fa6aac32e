package scan

import "context"

// Pauses is set in a result that yields its pauses. fsm.Listing and fsm.Changes embed it, which keeps it out of their API.
type Pauses bool

func (p *Pauses) set() { *p = true }

// Pausing returns the rest of an fsm.Listing or fsm.Changes, with a zero entry at each pause of its search.
func Pausing[T any, P interface {
	*T
	set()
}](result T) T {
	P(&result).set()
	return result
}

type pausesKey struct{}

// WithPauses returns a context for a watcher that receives a zero event at each pause of the search for its initial state.
func WithPauses(ctx context.Context) context.Context {
	return context.WithValue(ctx, pausesKey{}, true)
}

// WantsPauses reports whether ctx comes from [WithPauses].
func WantsPauses(ctx context.Context) bool { return ctx.Value(pausesKey{}) != nil }
