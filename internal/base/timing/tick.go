package timing

import "time"

// A tick is a multiple of a period since processStart. Periodic work aligns to ticks, so that it
// wakes an idle process only once.
var processStart = time.Now()

// UntilTick returns the time until the next tick of period.
func UntilTick(period time.Duration) time.Duration { return period - time.Since(processStart)%period }

// LastTick returns the last tick of period that is not after t. Unlike [time.Time.Truncate], it
// uses the monotonic clock.
func LastTick(t time.Time, period time.Duration) time.Time {
	past := t.Sub(processStart) % period
	if past < 0 { // the clock of testing/synctest starts before the process
		past += period
	}
	return t.Add(-past)
}
