package congestion

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestLateBeaconUnderLoadCausesNoPing: a client that expects load waits before it pings, but leaves
// a frozen server as early.
func TestLateBeaconUnderLoadCausesNoPing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var idle, busy Estimator
		busy.ExpectBurst()
		silent, never := time.Now(), time.Time{}
		time.Sleep(time.Millisecond)
		if timeout, due := idle.PingDue(silent, never); !due || timeout != MinPingTimeout {
			t.Errorf("without load, PingDue = %v, %v; want an immediate ping with %v", timeout, due, MinPingTimeout)
		}
		time.Sleep(4 * time.Second)
		if _, due := busy.PingDue(silent, never); due {
			t.Error("under load, a ping is due after 4 s, want none yet")
		}
		time.Sleep(2 * time.Second)
		timeout, due := busy.PingDue(silent, never)
		if total := time.Since(silent) + timeout; !due || total < burstPingTimeout || total > burstPingTimeout*5/4 {
			t.Errorf("after 6 s, due = %v and the client gives up after %v in all; want a ping, and %v plus jitter", due, total, burstPingTimeout)
		}
		pinged := time.Now()
		time.Sleep(probeInterval + time.Millisecond)
		if timeout, due := busy.PingDue(silent, pinged); !due || timeout < burstPingTimeout {
			t.Errorf("for the second ping, PingDue = %v, %v; want the full %v", timeout, due, burstPingTimeout)
		}
	})
}
