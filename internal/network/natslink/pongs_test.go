package natslink

import (
	"testing"
	"time"
)

func TestOnlyASlowLinkExplainsALatePong(t *testing.T) {
	for name, c := range map[string]struct {
		step      traffic // received and acknowledged are per tick
		explained bool
	}{
		"slow upload":                     {traffic{acknowledged: 1000, queued: 1 << 20}, true},
		"slow download":                   {traffic{received: tickBytes}, true},
		"a proxy holds a large reply":     {traffic{unconfirmed: 1 << 20}, true},
		"lost packets, and many requests": {traffic{received: tickBytes, queued: 1 << 20, unconfirmed: 1 << 20}, false},
		"a stuck proxy acknowledges all":  {traffic{received: 100, acknowledged: 100, queued: 6, unconfirmed: 64 << 10}, false},
	} {
		var p pongTimer
		var waited time.Duration
		for range 5 * time.Second / tick {
			now := c.step
			now.received, now.acknowledged = now.received+p.last.received, now.acknowledged+p.last.acknowledged
			waited = p.tick(false, now)
		}
		if (waited <= pingPeriod) != c.explained {
			t.Errorf("%s: %v of 5s are unexplained", name, waited)
		}
	}
}
