package fsm

import (
	"errors"
	"fmt"
	"slices"
	"time"
)

// Limits of the times in a [Command].
const (
	// MaxTTL is the longest TTL: ten years.
	MaxTTL = 10 * 365 * 24 * time.Hour

	// maxTime is the highest time of a stamp. MaxTTL added to it does not overflow.
	maxTime = 1<<63 - 1 - MaxTTL
)

// Stamp records when the leader proposed a command, by the clock of the cluster. This clock shows how long
// the cluster has had a leader. Only differences between its times are meaningful.
//
// When its term begins, a leader applies all earlier commands and takes the time of the state ([FSM.Time]).
// From then on it adds what its monotonic clock has counted, so the clock stops without a leader, and no key
// expires early.
type Stamp struct {
	// Term is the term of the leader. If the command's log entry has another term, the command is rejected
	// ([ErrStaleStamp]), because another leader's clock is valid by then.
	Term uint64
	// Time is the time of the cluster's clock. It is not negative.
	Time time.Duration
}

// checkTimes refuses times that Append would not write.
func (c *Command) checkTimes(seen fieldSet) error {
	const both = 1<<fieldTerm | 1<<fieldTime
	switch {
	case seen&both != 0 && (seen&both != both || c.Stamp.Term == 0):
		return errors.New("a stamp needs a term above 0 and a time")
	case c.Stamp.Time < 0 || c.Stamp.Time > maxTime:
		return fmt.Errorf("the time of its stamp is %d ns; the maximum is %d", uint64(c.Stamp.Time), maxTime)
	case seen.has(fieldTTL) && (c.TTL <= 0 || c.TTL > MaxTTL):
		return fmt.Errorf("its TTL is %d ns; it must be 1 to %d", uint64(c.TTL), MaxTTL)
	case seen.has(fieldRequestID) && (c.RequestID == "" || len(c.RequestID) > MaxRequestIDBytes):
		return fmt.Errorf("its request ID is %d bytes; it must be 1 to %d", len(c.RequestID), MaxRequestIDBytes)
	}
	return nil
}

// NeedsStamp reports whether the command must have a Stamp. Other commands must have none.
func (c *Command) NeedsStamp() bool {
	return c.Op == CommandExpire || c.TTL != 0 || c.RequestID != "" ||
		slices.ContainsFunc(c.Batch, func(part Command) bool { return part.TTL != 0 })
}

func (c *Command) checkStamp() error {
	if has := c.Stamp.Term != 0; has != c.NeedsStamp() {
		return fmt.Errorf("it has a stamp: %v; it must have one: %v", has, !has)
	}
	for _, part := range c.Batch {
		if part.Stamp.Term != 0 || part.RequestID != "" {
			return errors.New("stamp and request ID belong to a batch, not to its operations")
		}
	}
	return nil
}
