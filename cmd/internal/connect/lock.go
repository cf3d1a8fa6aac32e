package connect

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/cli"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// ReleaseTimeout limits the deletion of a lock or a held key on exit. Otherwise it expires.
const ReleaseTimeout = 3 * time.Second

// AcquireLock takes a lock on behalf of this process. It returns soon after ctx ends even if the
// connection is blocked.
func AcquireLock(ctx context.Context, c *nats.Client, key string, ttl time.Duration, try bool) (*lock.Lock, error) {
	take := lock.Campaign
	if try {
		take = lock.TryAcquire
	}
	host, _ := os.Hostname()
	value := fmt.Appendf(nil, "pid %d on %s", os.Getpid(), cmp.Or(host, "an unknown host"))
	var l *lock.Lock
	var err error
	if Interruptible(ctx, ReleaseTimeout, cli.Failed, func() int {
		l, err = take(ctx, c, key, value, ttl)
		return cli.OK
	}) != cli.OK {
		return nil, ctx.Err()
	}
	return l, err
}

// LockHolder describes the process that holds a lock.
func LockHolder(ctx context.Context, c *nats.Client, key string) string {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	var first nats.Change
	if list, err := c.List(ctx, lock.Pattern(key)); err == nil {
		defer list.Close()
		for e, err := range list.All() {
			if err == nil && (first.Revision == 0 || e.Revision < first.Revision) {
				first = e
			}
		}
	}
	return cmp.Or(FormatValue(first.Value), "another process")
}
