// Package history compares what the clients of a cluster observe with what its nodes have applied
// ([Log]), or with what its writers know ([Ledger]). Each error names the guarantee that was
// broken. The package takes no locks, and needs no simulation.
package history

import "fmt"

// Guarantee is a promise of the manual. The numbers are those of docs/guide/guarantees.md.
type Guarantee string

const (
	Durable      Guarantee = "guarantee 1 (an acknowledged write is not lost)"
	Linearizable Guarantee = "guarantee 2 (a read sees every acknowledged write)"
	Once         Guarantee = "guarantee 3 (a write takes effect once)"
	InOrder      Guarantee = "guarantee 3 (a write does not take effect after a later one)"
	Ordered      Guarantee = "guarantee 5 (changes arrive in order)"
	Complete     Guarantee = "guarantee 6 (a watch learns what it has lost, or repairs it)"
	Mirrored     Guarantee = "guarantee 7 (a mirror shows whole states, and reports when it is out of date)"
	Available    Guarantee = "guarantee 8 (writes resume if a node fails)"
	Exclusive    Guarantee = "guarantee 9 (a lock has one holder, and no key expires early)"
	Recovers     Guarantee = "bounded recovery"
	Bounded      Guarantee = "bounded resources"
)

func (g Guarantee) Error() string { return string(g) }

// Errorf describes a violation of g.
func (g Guarantee) Errorf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", g, fmt.Sprintf(format, args...))
}
