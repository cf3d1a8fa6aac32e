package clustertest

import (
	"testing"
	"time"

	"github.com/watchcast/watchcast/node"
)

// StoppedClock stops the cluster's time, so that keys expire only when the test calls [Advance].
func StoppedClock(c *node.Config) { Tuning(c).StoppedClock = true }

// Advance moves the cluster's time forward. Keys whose TTL ends by then expire.
func Advance(t *testing.T, leader *node.Node, d time.Duration) {
	t.Helper()
	if err := Inside(leader).SetTime(Inside(leader).Time() + d); err != nil {
		t.Fatalf("advance the cluster's time: %v", err)
	}
}
