package lock

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/nodetest"
)

func clientOf(t *testing.T, url string) *nats.Client {
	t.Helper()
	c, err := nats.Dial(natstest.Context(t), url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// TestOneAtATime: of many contenders one at a time holds the lock, each gets it, and in the order in which they came. A
// counter that they read and write while they hold it counts all of them.
func TestOneAtATime(t *testing.T) {
	t.Parallel()
	nodes := nodetest.Cluster(t, 3, func(c *node.Config) { c.ElectionTimeout = 10 * time.Second }) // Release may give up during an election
	ctx := natstest.Context(t)
	clients := []*nats.Client{clientOf(t, nodes[0].NATSURL()), clientOf(t, nodes[1].NATSURL()), clientOf(t, nodes[2].NATSURL())}
	if _, err := clients[0].Put(ctx, "count", []byte("0")); err != nil {
		t.Fatal(err)
	}
	const contenders = 12
	first, err := Acquire(ctx, clients[0], "jobs", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	var working sync.WaitGroup
	var order []int // guarded by the lock
	for i := range contenders {
		working.Go(func() {
			l, err := Acquire(ctx, clients[i%3], "jobs", time.Hour)
			if err != nil {
				t.Error(err)
				return
			}
			defer l.Release()
			order = append(order, i)
			e, err := clients[i%3].Get(ctx, "count")
			if err != nil {
				t.Error(err)
				return
			}
			count, _ := strconv.Atoi(string(e.Value))
			if _, err := clients[i%3].Batch(ctx, []nats.Operation{{Key: "count", Value: fmt.Append(nil, count+1)}, l.Held()}); err != nil {
				t.Error(err)
			}
		})
		wait.Eventually(t, "the next contender waits", func() bool {
			list, err := clients[0].List(ctx, Pattern("jobs"))
			if err != nil {
				t.Fatal(err)
			}
			waiting := 0
			for range list.All() {
				waiting++
			}
			return waiting == i+2
		})
	}
	if len(order) > 0 {
		t.Error("somebody else has the lock")
	}
	first.Release()
	working.Wait()
	for i, who := range order {
		if who != i {
			t.Errorf("the contenders had the lock in the order %v", order)
			break
		}
	}
	if e, err := clients[0].Get(ctx, "count"); err != nil || string(e.Value) != strconv.Itoa(contenders) {
		t.Errorf("the counter is %s, %v; want %d", e.Value, err, contenders)
	}
}

// TestLostLock: a holder without a connection loses the lock. Its context ends before another one has it, and the store
// refuses its writes from then on.
func TestLostLock(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	ctx := natstest.Context(t)
	proxy := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	cut, other := clientOf(t, proxy.URL()), clientOf(t, n.NATSURL())
	m, err := n.Mirror(ctx, Pattern("leader"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	var l *Lock
	wait.Eventually(t, "everybody sees the first leader", func() bool {
		if l == nil || l.Context().Err() != nil { // a busy machine may lose the lock early
			l.Release()
			if l, err = Campaign(ctx, cut, "leader", []byte("first"), time.Second); err != nil {
				t.Fatal(err)
			}
		}
		who, _ := Leader(m.State())
		return string(who) == "first"
	})
	held := l.Held()
	proxy.Refuse()
	next, err := Campaign(ctx, other, "leader", []byte("second"), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	defer next.Release()
	if !errors.Is(context.Cause(l.Context()), ErrLost) {
		t.Errorf("another program has the lock, and the context of the first one: %v", context.Cause(l.Context()))
	}
	if _, err := other.Batch(ctx, []nats.Operation{{Key: "a"}, held}); !errors.Is(err, nats.ErrConflict) {
		t.Errorf("a write under the lost lock: %v", err)
	}
	if _, err := other.Batch(ctx, []nats.Operation{{Key: "a"}, next.Held()}); err != nil {
		t.Errorf("a write under the present lock: %v", err)
	}
	wait.Eventually(t, "everybody sees the new leader", func() bool {
		who, _ := Leader(m.State())
		return string(who) == "second"
	})
}

// TestTimeToEnd: if no node answers, the context ends a quarter of the time to live before another program has the lock. The
// machine may stand still meanwhile, so one of several times is enough.
func TestTimeToEnd(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	ctx := natstest.Context(t)
	other := clientOf(t, n.NATSURL())
	const ttl = time.Second
	wait.Retry(t, func() error {
		proxy := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
		l, err := Acquire(ctx, clientOf(t, proxy.URL()), "jobs", ttl)
		if err != nil {
			t.Fatal(err)
		}
		ended := make(chan time.Time, 1)
		context.AfterFunc(l.Context(), func() { ended <- time.Now() })
		proxy.Refuse()
		next, err := Acquire(ctx, other, "jobs", ttl)
		if err != nil {
			t.Fatal(err)
		}
		has := time.Now()
		next.Release()
		if left := has.Sub(natstest.Receive(t, ctx, "the context ends", ended)); left <= ttl/8 {
			return fmt.Errorf("the next holder had the lock %v after the context ended; want %v", left, ttl/4)
		}
		return nil
	})
}

// TestDeletedLock: if somebody deletes the key of a lock, its context ends, long before the next renewal.
func TestDeletedLock(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	ctx := natstest.Context(t)
	c := clientOf(t, n.NATSURL())
	l, err := Acquire(ctx, c, "jobs", time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Delete(ctx, l.Held().Key); err != nil {
		t.Fatal(err)
	}
	natstest.Receive(t, ctx, "the context ends", l.Context().Done())
	if !errors.Is(context.Cause(l.Context()), ErrLost) {
		t.Errorf("the cause is %v", context.Cause(l.Context()))
	}
	l.Release()
}

// TestStandby: a contender that waits gets the lock although it had no connection for longer than the time to live. Other
// keys below the name of the lock are no contenders. The context of Acquire may end when it has the lock.
func TestStandby(t *testing.T) {
	t.Parallel()
	n := nodetest.Start(t)
	ctx := natstest.Context(t)
	proxy := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	c := clientOf(t, n.NATSURL())
	conn := natstest.Dial(t, proxy.URL(), nats.ClientConn()...)
	standby, err := nats.NewClient(nats.ClientOptions{Conn: conn, Timeout: 300 * time.Millisecond}) // shorter than the outage
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(standby.Close)
	if _, err := c.Put(ctx, "my jobs.interval", []byte("5m")); err != nil {
		t.Fatal(err)
	}
	l, err := Acquire(ctx, c, "my jobs", time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	contending := func(want int) func() bool {
		return func() bool {
			list, err := c.List(ctx, Pattern("my jobs"))
			if err != nil {
				t.Fatal(err)
			}
			count := 0
			for range list.All() {
				count++
			}
			return count == want
		}
	}
	got := make(chan *Lock, 1)
	waiting, stop := context.WithCancel(t.Context())
	go func() {
		l, err := Acquire(waiting, standby, "my jobs", time.Second)
		if err != nil {
			t.Error(err)
		}
		got <- l
	}()
	// Those of answers, of beacons, of its own key, and of the one before.
	wait.Eventually(t, "the standby waits", func() bool { return conn.NumSubscriptions() == 4 })
	proxy.Refuse()
	wait.Eventually(t, "its key expires", contending(1))
	proxy.Allow()
	wait.Eventually(t, "the standby waits again", contending(2))
	l.Release()
	next := natstest.Receive(t, ctx, "the standby has the lock", got)
	stop()
	if cause := context.Cause(next.Context()); cause != nil && !errors.Is(cause, ErrLost) { // a busy machine may lose it
		t.Errorf("the lock ends with the context of Acquire: %v", cause)
	}
	next.Release()
}

// TestTurnWithoutAKey: a contender whose key is gone is not the next one, although none is before it.
func TestTurnWithoutAKey(t *testing.T) {
	t.Parallel()
	c, ctx := clientOf(t, nodetest.Start(t).NATSURL()), natstest.Context(t)
	l, err := enter(ctx, c, "jobs", nil, time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Release()
	if _, err := c.Delete(ctx, l.key); err != nil {
		t.Fatal(err)
	}
	if before, err := l.predecessor(ctx, "jobs"); !errors.Is(err, ErrLost) {
		t.Errorf("before it is %q, %v", before, err)
	}
}

// TestLockIsRefused: wrong arguments are errors at once.
func TestLockIsRefused(t *testing.T) {
	t.Parallel()
	c := new(nats.Client)
	for name, err := range map[string]error{
		"no client": second(Acquire(t.Context(), nil, "a", time.Minute)),
		"short ttl": second(Acquire(t.Context(), c, "a", time.Millisecond)),
		"no name":   second(Acquire(t.Context(), c, "", time.Minute)),
	} {
		if !errors.Is(err, fanout.ErrBadOption) && !errors.Is(err, fanout.ErrBadKey) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func second(_ *Lock, err error) error { return err }

// TestGivenUp: whoever gives up while it enters leaves nothing behind for which others would wait.
func TestGivenUp(t *testing.T) {
	t.Parallel()
	c, ctx := clientOf(t, nodetest.Start(t).NATSURL()), natstest.Context(t)
	for i := range 100 {
		soon, cancel := context.WithTimeout(ctx, time.Duration(i)*20*time.Microsecond)
		l, gaveUp := Acquire(soon, c, "job", time.Minute)
		cancel()
		if gaveUp == nil {
			l.Release()
		}
		list, err := c.List(ctx, Pattern("job"))
		if err != nil {
			t.Fatal(err)
		}
		for e := range list.All() {
			t.Fatalf("attempt %d: there is %s after %v", i, e.Key, gaveUp)
		}
	}
}

// TestNamesOfLocks: every key can be the name of a lock.
func TestNamesOfLocks(t *testing.T) {
	t.Parallel()
	c, ctx := clientOf(t, nodetest.Start(t).NATSURL()), natstest.Context(t)
	for _, name := range []string{"a", "a.", ".a", "a..b", "a b", "a*", "a.>", "%"} {
		if l, err := Acquire(ctx, c, name, time.Second); err != nil {
			t.Errorf("%q: %v", name, err)
		} else {
			l.Release()
		}
	}
}

// TestCloseNil: to defer the end of something before the check of the error is harmless.
func TestCloseNil(t *testing.T) {
	(*Lock)(nil).Release()
	(*nats.Client)(nil).Close()
	(*fanout.Mirror)(nil).Close()
	(*fanout.Bus)(nil).Close()
}

// TestAcquireRefuses: a wrong name or time to live is an error at once.
func TestAcquireRefuses(t *testing.T) {
	for _, c := range []struct {
		name string
		ttl  time.Duration
		want string
	}{{"jobs", time.Second - 1, "1s or more"}, {"", time.Second, fanout.ErrBadKey.Error()}} {
		if _, err := Acquire(t.Context(), new(nats.Client), c.name, c.ttl); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%q for %v: %v", c.name, c.ttl, err)
		}
	}
}
