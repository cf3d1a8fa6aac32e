package scan

// Pauses is set in a result that yields its pauses. fsm.Listing, fsm.Changes and a watcher's options embed it, which keeps it
// out of their API.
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

// WithPauses returns a fanout.WatchOption for a watcher that receives a zero event at each pause of the search for its
// initial state.
func WithPauses[Option ~func(O) error, O interface{ set() }]() Option {
	return func(o O) error { o.set(); return nil }
}
