package run

import (
	"testing"

	"github.com/watchcast/watchcast/cmd/internal/follow"
)

// TestUndoneChangeIsNoFallback: if a change is undone during its probation, a failure of the program must not bring it back.
func TestUndoneChangeIsNoFallback(t *testing.T) {
	t.Parallel()
	color := func(name string) settings { return settings{new(follow.Keys), []string{"COLOR=" + name}} }
	for _, ranAgain := range []bool{false, true} {
		c := new(cache)
		c.accept(color("blue"), true)
		c.accept(color("undone"), false)
		if ranAgain {
			c.accept(color("blue"), false)
		}
		if instead, ok := c.withdraw(color("blue")); ok || !c.last().same(color("blue")) {
			t.Errorf("ran again: %v; the last good settings are %q, want blue", ranAgain, instead.variables)
		}
	}
}
