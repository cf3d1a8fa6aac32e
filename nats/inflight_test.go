package nats

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/kvtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// occupy takes all but free places of an operation's lane.
func occupy(t *testing.T, c *Client, subject string, free int) (lane chan struct{}) {
	t.Helper()
	for range maxInFlight - free {
		var err error
		if lane, err = c.admit(wait.Bounded(t), subject, ""); err != nil {
			t.Fatal(err)
		}
	}
	return lane
}

// TestLaneBoundsRequestsInFlight: puts beyond the lane are sent only as earlier ones end,
// whether those succeed or are canceled.
func TestLaneBoundsRequestsInFlight(t *testing.T) {
	t.Parallel()
	const free, calls = 10, 50
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	leader, requests := natstest.Dial(t, broker.ClientURL()), make(chan *natsgo.Msg, 10_000)
	if _, err := leader.ChanSubscribe("kv.put.>", requests); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, leader)
	c := clientOn(t, natstest.Dial(t, broker.ClientURL(), ClientConn()...))
	lane := occupy(t, c, "kv.put.a", free)

	burst, cancel := context.WithCancel(ctx)
	var puts sync.WaitGroup
	defer puts.Wait()
	defer cancel()
	results, cancels := make(chan error, calls), map[string]context.CancelFunc{}
	for i := range calls {
		key := fmt.Sprint("k", i)
		var put context.Context
		put, cancels["kv.put."+key] = context.WithCancel(burst)
		puts.Go(func() {
			_, err := c.Put(put, key, nil)
			results <- err
		})
	}
	const acknowledged = 25
	seen := map[string]bool{}
	for len(seen) < acknowledged+free {
		m := natstest.Receive(t, ctx, "the next put arrives", requests)
		if !seen[m.Subject] && len(seen) < acknowledged {
			if err := m.RespondMsg(&natsgo.Msg{Header: natsgo.Header{protocol.HeaderRev: {"7"}}}); err != nil {
				t.Fatal(err)
			}
		}
		seen[m.Subject] = true
	}
	for range acknowledged {
		if err := natstest.Receive(t, ctx, "a put returns", results); err != nil {
			t.Fatal(err)
		}
	}
	for subject, cancel := range cancels { // first, or a waiting put could take the place of a canceled one
		if !seen[subject] {
			cancel()
			if err := natstest.Receive(t, ctx, "a waiting put returns", results); !errors.Is(err, ErrNotSent) {
				t.Errorf("a put beyond the lane returned %v, want ErrNotSent", err)
			}
		}
	}
	cancel()
	for range free {
		if err := natstest.Receive(t, ctx, "a canceled put returns", results); !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("a put in flight returned %v, want ErrUnknownOutcome", err)
		}
	}
	if left := maxInFlight - len(lane); left != free {
		t.Errorf("%d places are free afterward, want %d", left, free)
	}
}

func TestFullLane(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	c := clientOn(t, natstest.Dial(t, k.Broker.ClientURL(), ClientConn()...))
	occupy(t, c, "kv.put.a", 0)
	occupy(t, c, "kv.batch", 0)

	ctx, cancel := context.WithTimeout(k.Ctx, 20*time.Millisecond)
	defer cancel()
	if _, err := c.Put(ctx, "a", nil); !errors.Is(err, ErrNotSent) || !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("a put that timed out in the queue returned %v, want ErrNotSent and the timeout", err)
	}
	<-ctx.Done()
	if _, err := c.Put(ctx, "a", nil); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnavailable) {
		t.Errorf("a put after its deadline returned %v; want the timeout without ErrUnavailable, on which callers retry", err)
	}
	if writes := k.Backend.Writes(); len(writes) > 0 {
		t.Errorf("the leader received %q, want nothing", writes)
	}

	if err := c.Renew(k.Ctx, "a", time.Minute); err != nil {
		t.Errorf("a renewal failed: %v", err)
	}
	if _, err := c.Batch(k.Ctx, []Operation{{Kind: OpRenew, Key: "a", TTL: time.Minute}}); err != nil {
		t.Errorf("a batch of renewals failed: %v", err)
	}
	unregister, err := c.Register(k.Ctx, "held", nil, time.Minute)
	if err != nil {
		t.Fatalf("the put of a held key failed: %v", err)
	}
	unregister()
	if _, err := c.Get(k.Ctx, "a"); err != nil {
		t.Errorf("a get failed: %v", err)
	}
}

// TestDryRunsHaveTheirOwnLane: in the lane of renewals, a burst of new locks would cost the
// client those that it holds.
func TestDryRunsHaveTheirOwnLane(t *testing.T) {
	t.Parallel()
	k := kvtest.Start(t, kvtest.NewBackend())
	c := clientOn(t, natstest.Dial(t, k.Broker.ClientURL(), ClientConn()...))
	occupy(t, c, "kv.renew.a", 0)
	if err := c.Renew(k.Ctx, "a", time.Minute, internal{}.DryRun()); err != nil {
		t.Errorf("a dry run failed while the lane of renewals was full: %v", err)
	}
}

// A request that is sent just before its deadline would only have an unknown outcome.
func TestLaneLeavesTimeForTheReply(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := clientOn(t, natstest.Dial(t, broker.ClientURL(), ClientConn()...))
	for freedAfter, want := range map[time.Duration]error{8 * time.Second: nil, 9500 * time.Millisecond: ErrNotSent} {
		synctest.Test(t, func(t *testing.T) {
			defer c.lanes.Clear() // the lane belongs to this bubble
			lane := occupy(t, c, "kv.put.a", 0)
			time.AfterFunc(freedAfter, func() { <-lane })
			ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
			defer cancel()
			if _, err := c.admit(ctx, "kv.put.a", ""); !errors.Is(err, want) {
				t.Errorf("with room after %v of 10s, the error is %v, want %v", freedAfter, err, want)
			}
		})
	}
}
