package access_test

import (
	"errors"
	"testing"
	"time"

	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// TestLockNeedsTheRightToRenew: a user who may not renew gets an error, instead of a lock that it would lose later.
func TestLockNeedsTheRightToRenew(t *testing.T) {
	t.Parallel()
	n, _ := startWithUsers(t, shopUser, `{user: limited, password: p, permissions: {publish: {deny: ["kv.renew.>"]}}}`)
	for _, c := range []struct {
		user string
		want error
	}{{"shop", nil}, {"limited", nats.ErrRequestForbidden}} {
		l, err := lock.Acquire(wait.Bounded(t), clientAs(t, n, c.user), "shop.jobs", time.Hour)
		if !errors.Is(err, c.want) {
			t.Errorf("Acquire() as %s = %v, want %v", c.user, err, c.want)
		}
		l.Release()
	}
}
