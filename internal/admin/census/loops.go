package census

import (
	"cmp"
	"slices"
	"strings"
)

// Loop is a follow loop, or the loops on one connection that have the same subject and patterns.
type Loop struct {
	Node string `json:"node"`
	Identity
	Match       string    `json:"match"` // its patterns, separated by spaces
	Loops       int       `json:"loops"` // an estimate
	LastRequest float64   `json:"last_request_seconds"`
	State       LoopState `json:"state"`
	Lag         float64   `json:"lag_seconds"` // the age of the oldest matching change after its position
}

// LoopState is how the position in a loop's last request relates to the store.
type LoopState string

// The states of a loop. Only Behind and Listing come with a lag.
const (
	LoopCurrent LoopState = "current"
	LoopBehind  LoopState = "behind"
	LoopListing LoopState = "listing" // it does not have all the current values yet
	LoopReset   LoopState = "reset"   // the changes after its position are gone, so it must start over
	LoopUnknown LoopState = "unknown" // the node could not read those changes, or not in time
)

// loopStates orders the loops with the same lag.
var loopStates = []LoopState{LoopReset, LoopUnknown, LoopBehind, LoopListing, LoopCurrent}

// NewLoop returns a loop whose claims are safe for a terminal.
func NewLoop(node string, id Identity, patterns []string) Loop {
	return Loop{Node: node, Identity: id.printable(), Match: printable(strings.Join(patterns, " "))}
}

// RankLoops sorts the loops that must start over first, and the others by their lag.
func RankLoops(loops []Loop) {
	rank := func(l Loop) int { return slices.Index(loopStates, l.State) }
	slices.SortFunc(loops, func(a, b Loop) int {
		return cmp.Or(min(rank(a), 1)-min(rank(b), 1), cmp.Compare(b.Lag, a.Lag), rank(a)-rank(b), cmp.Compare(b.LastRequest, a.LastRequest))
	})
}
