// Package private lets the packages of this module call functions of fanout and fsm that are not part of their API.
//
// Those packages import this one and set its variables. Naming their types here would be an import cycle, which is why
// they appear as any.
package private

// TimelineLosses is the method losses of timeline, an fsm.Timeline. revisions is a result of its method Recent.
var TimelineLosses func(timeline, revisions any, limit int, turn func(work func()) error) (truncated []Truncation, noUndo []bool, err error)

// Truncation is a key whose versions before a revision were dropped by the limit per key.
type Truncation struct {
	Key      string
	Revision uint64 // of its oldest version
}
