// Package writewindow defines the window of a write as the log holds it. The leader derives it from
// what the client has sent, and the state machine checks it. See ADR 61.
package writewindow

import (
	"errors"
	"time"
)

// Window limits when one attempt of a write may take effect. Its times are cluster times. The zero
// value sets no limit.
type Window struct {
	// Epoch is the revision of the last restore before the client read the clock, or 0.
	Epoch uint64
	// Until is the attempt's deadline, by the clock of the leader that stamps the command.
	Until time.Duration
	// First is a lower bound of the stamp of any earlier attempt, but at least [Earliest]. It is 0
	// if the first attempt was in another epoch.
	First time.Duration
}

// Earliest stands for the cluster time 0, where 0 means none.
const Earliest = time.Nanosecond

// IsZero reports whether the window sets no limit.
func (w Window) IsZero() bool { return w.Until == 0 }

// An attempt with one of these errors has changed nothing, and is not remembered under its request
// ID.
var (
	// ErrLate rejects an attempt whose caller may have given up.
	ErrLate = errors.New("fsm: the deadline of the write has passed")
	// ErrForgotten rejects an attempt whose request ID is unknown, but would be so even if an
	// earlier attempt had taken effect.
	ErrForgotten = errors.New("fsm: the request ID of the write may have been forgotten")
)
