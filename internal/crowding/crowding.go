// Package crowding lets a node ask its state machine whether small prefixes fill the history, without adding to the API of either.
package crowding

// Report describes the small prefixes in a history.
type Report struct {
	Prefixes int
	Bytes    int64  // of all their versions
	Example  string // one of their keys
}

// Access is embedded in fsm.FSM, so that [Of] can reach its history.
type Access func() (r Report, crowded bool)

func (a Access) check() (Report, bool) { return a() }

// Of reports whether small prefixes take most of the history's budget in an *fsm.FSM. Any goroutine may call it.
func Of(machine interface{ check() (Report, bool) }) (r Report, crowded bool) { return machine.check() }
