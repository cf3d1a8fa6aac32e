package lockkey

import (
	"testing"
	"time"
)

func TestUnwantedLocks(t *testing.T) {
	for _, c := range []struct {
		pattern, key string
		ttl          time.Duration
		want         bool
	}{
		{"shop.>", "shop.jobs.lock.x7", time.Second, true},
		{"shop.>", "shop.lock.x7", time.Second, true},
		{">", "shop.lock.x7", time.Second, true},
		{"shop.*.*.*", "shop.jobs.lock.x7", time.Second, true},
		{"shop.lock.>", "shop.lock.jobs.lock.x7", time.Second, true},
		{"shop.>", "shop.db.lock.timeout", 0, false},
		{"shop.>", "shop.jobs.unlock.x7", time.Second, false},
		{"shop.>", "shop.lock.a.b", time.Second, false},
		{">", "lock.x7", time.Second, false},
		{"shop.jobs.lock.*", "shop.jobs.lock.x7", time.Second, false},
		{"shop.*.lock.>", "shop.jobs.lock.x7", time.Second, false},
		{"shop.jobs.lock.x7", "shop.jobs.lock.x7", time.Second, false},
	} {
		if got := IsUnwantedLock(c.pattern, c.key, c.ttl); got != c.want {
			t.Errorf("IsUnwantedLock(%q, %q, %v) = %v", c.pattern, c.key, c.ttl, got)
		}
	}
}
