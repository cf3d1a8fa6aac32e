package membership

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestPauseDoesNotCountAsListening: a node that is paused for longer than it listens still listens
// afterward.
func TestPauseDoesNotCountAsListening(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var resumed time.Time
		listen(t.Context(), 2500*time.Millisecond, func() bool {
			if resumed.IsZero() {
				time.Sleep(3 * time.Second)
				resumed = time.Now()
			}
			return false
		})
		if got := time.Since(resumed); got != 2500*time.Millisecond {
			t.Errorf("it listened for %v after the pause; want 2.5s", got)
		}
	})
}
