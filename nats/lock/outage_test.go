package lock

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/nodetest"
)

// TestLockAfterAnOutage: a lock that had to wait for a node stays, although the program has asked for it longer ago than
// its time to live.
func TestLockAfterAnOutage(t *testing.T) {
	t.Parallel()
	n, ctx := nodetest.Start(t), natstest.Context(t)
	proxy := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	cut, observer := clientOf(t, proxy.URL()), clientOf(t, n.NATSURL())
	const ttl = 2 * time.Second
	wait.Retry(t, func() error { // a busy machine may miss a renewal
		proxy.Refuse()
		time.AfterFunc(ttl, proxy.Allow)
		l, err := Acquire(ctx, cut, "jobs", ttl)
		if err != nil {
			t.Fatal(err)
		}
		defer l.Release()
		left := ttl
		wait.Eventually(t, "the lock is renewed or lost", func() bool {
			var e nats.Entry
			e, err = observer.Get(ctx, l.Held().Key)
			err = errors.Join(err, context.Cause(l.Context()))
			before := left
			left = e.TTL
			return err != nil || left > before
		})
		return err
	})
}

// TestLongOutage: a lock stays as long as its lease runs, although the client gives up each request after four minutes. It
// is lost when the lease ends, and not later.
func TestLongOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := &Lock{ttl: time.Hour}
		l.ctx, l.end = context.WithCancelCause(t.Context())
		renewed, requests := time.Now(), 0
		l.keep(func(ctx context.Context) error {
			if requests++; requests == 5 {
				renewed = time.Now()
				return nil
			}
			ctx, cancel := context.WithTimeout(ctx, 4*time.Minute)
			defer cancel()
			<-ctx.Done()
			return nats.ErrUnknownOutcome
		}, renewed.Add(l.lease()))
		if held := time.Since(renewed); requests <= 5 || held != l.lease() {
			t.Errorf("the lock has ended %v after its last renewal, after %d requests: %v", held, requests, context.Cause(l.ctx))
		}
	})
}

// TestLeaseEndsWhileARenewalHangs checks that the context ends on time even if a renewal ignores its context.
func TestLeaseEndsWhileARenewalHangs(t *testing.T) {
	t.Parallel()
	for successes := range 3 {
		synctest.Test(t, func(t *testing.T) {
			l := &Lock{ttl: 16 * time.Second}
			l.ctx, l.end = context.WithCancelCause(t.Context())
			renewed, requests := time.Now(), 0
			until := renewed.Add(l.lease())
			l.renewing.Go(func() {
				l.keep(func(context.Context) error {
					if requests++; requests > successes {
						time.Sleep(time.Hour)
						return errors.New("stuck")
					}
					renewed = time.Now()
					time.Sleep(time.Second) // the lease counts from the request, not from the reply
					return nil
				}, until)
			})
			<-l.ctx.Done()
			ended := time.Now()
			l.renewing.Wait()
			if held, cause := ended.Sub(renewed), context.Cause(l.ctx); held != 12*time.Second || !errors.Is(cause, ErrLost) {
				t.Errorf("after %d renewals the context ended %v after the last one, want 12s: %v", successes, held, cause)
			}
		})
	}
}

// blockingDialer makes one connection, whose writes block from the moment blocked is set until free is closed.
type blockingDialer struct {
	net.Conn
	blocked atomic.Bool
	free    chan struct{}
}

func (d *blockingDialer) Dial(network, address string) (_ net.Conn, err error) {
	d.Conn, err = net.Dial(network, address)
	return d, err
}

func (d *blockingDialer) Write(p []byte) (int, error) {
	if d.blocked.Load() {
		<-d.free
	}
	return d.Conn.Write(p)
}

// TestLockOnABlockedConnection checks that the lock is lost, and that Release returns, while nats.go is stuck in a write.
func TestLockOnABlockedConnection(t *testing.T) {
	t.Parallel()
	n, ctx := nodetest.Start(t), natstest.Context(t)
	d := &blockingDialer{free: make(chan struct{})}
	c, err := nats.Dial(ctx, n.NATSURL(), natsgo.SetCustomDialer(d))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	defer close(d.free)
	l, err := Acquire(ctx, c, "jobs", 2*time.Second)
	if err != nil {
		t.Fatal(err)
	}
	d.blocked.Store(true)
	natstest.Receive(t, ctx, "the context ends", l.Context().Done())
	if cause := context.Cause(l.Context()); !errors.Is(cause, ErrLost) {
		t.Errorf("the cause is %v", cause)
	}
	released := make(chan struct{})
	go func() { l.Release(); close(released) }()
	natstest.Receive(t, ctx, "Release returns", released)
}
