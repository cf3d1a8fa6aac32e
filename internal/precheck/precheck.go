// Package precheck lets a leader find out how its state machine would treat a batch, which package fsm does not export.
package precheck

// Func returns the error that a batch would get in the current state because of a condition, a missing key or its request ID.
// retry reports that the ID is known, so that the batch would change nothing. fsm.Quota embeds a Func, for [Run].
type Func[Command any] func(batch Command) (retry bool, err error)

func (f Func[Command]) run(batch Command) (bool, error) { return f(batch) }

// Run calls the [Func] of an fsm.Quota. It changes nothing, and any goroutine may call it.
func Run[Command any](quota interface{ run(Command) (bool, error) }, batch Command) (retry bool, err error) {
	return quota.run(batch)
}
