// Package uncontended lets the put of a lock's key report that the lock has no other contender, which saves listing them.
package uncontended

// Header requests that report. The reply has it with the value "true" if the key is the only one under NAME.lock. Its name
// does not start with Kv-, so that older nodes ignore it.
const Header = "Watch-Alone"

// Report is embedded in the options of a write, so that [With] can set it.
type Report struct{ Alone *bool }

func (r *Report) setAlone(alone *bool) { r.Alone = alone }

// With returns a nats.WriteOption that stores the report in *alone when the put succeeds.
func With[Option ~func(O), O interface{ setAlone(*bool) }](alone *bool) Option {
	return func(o O) { o.setAlone(alone) }
}
