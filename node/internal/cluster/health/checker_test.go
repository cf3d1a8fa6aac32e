package health

import (
	"testing"
	"time"
)

// TestIsolationBacksOff: a node without a leader disconnects its clients quickly at first, and then
// less and less often. Having a leader resets the backoff.
func TestIsolationBacksOff(t *testing.T) {
	t.Parallel()
	var i isolation
	now := time.Now()
	wait := func(isolated bool) time.Duration {
		began := now
		for !i.allowDisconnect(now, false, func() bool { return isolated }) {
			if now = now.Add(Period); now.Sub(began) > time.Hour {
				return 0
			}
		}
		return now.Sub(began)
	}
	if got := wait(true); got != isolationPause {
		t.Errorf("a node that never had a leader disconnected its clients after %v; want %v", got, isolationPause)
	}
	for range 2 {
		i.allowDisconnect(now, true, nil)
		for _, want := range []time.Duration{ElectionTime, isolationPause, 2 * isolationPause, 4 * isolationPause} {
			if got := wait(true); got != want {
				t.Errorf("clients were disconnected after %v; want %v", got, want)
			}
		}
	}
	i.allowDisconnect(now, true, nil)
	if got := wait(false); got != 0 {
		t.Errorf("a node that reaches its peers disconnected its clients after %v; want never", got)
	}
}
