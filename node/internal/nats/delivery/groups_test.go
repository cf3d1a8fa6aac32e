package delivery

import (
	"fmt"
	"net/url"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestJoinDuringDeliveries: a subscription that moves into a group while two publishers deliver, as
// after a leader change, misses no message and gets none twice.
func TestJoinDuringDeliveries(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	var publishers sync.WaitGroup
	joined := make(chan struct{})
	stop := wait.Release(t, func() { close(joined); publishers.Wait() })
	for p := range 2 {
		conn := r.connectNode()
		publishers.Go(func() {
			for n := 0; ; {
				for range 10 {
					n++
					conn.Publish("watch.k", fmt.Appendf(nil, "%d %d", p, n))
				}
				conn.FlushTimeout(wait.Timeout) // after an error, the subscribers report a gap
				select {
				case <-joined:
					return
				default:
				}
			}
		})
	}
	var clients []*client
	for range 4 {
		c := r.connect(login{})
		clients = append(clients, c)
		for id := range 10 {
			c.send("SUB watch.k %d", id)
			r.regroup()
		}
	}
	stop()
	for _, c := range clients {
		last := make(map[[2]int]int)
		for _, m := range c.await(int(c.stats().OutMsgs)) {
			var id, size, p, n int
			if _, err := fmt.Sscanf(m, "MSG watch.k %d %d\r\n%d %d", &id, &size, &p, &n); err != nil {
				t.Fatalf("received %q: %v", m, err)
			}
			if before, ok := last[[2]int{id, p}]; ok && n != before+1 {
				t.Fatalf("message %d follows %d", n, before)
			}
			last[[2]int{id, p}] = n
		}
	}
}

// TestHeldMessagesCount: package uplink and watchcast clients see a group's bytes.
func TestHeldMessagesCount(t *testing.T) {
	t.Parallel()
	r := newRig(t, true, false)
	c := r.subscribe("watch.k")
	r.pause()
	for range 3 {
		r.check(r.publisher.Publish("watch.k", []byte("value")))
	}
	r.flush()
	const text = "MSG watch.k 1 5\r\nvalue\r\n"
	if s := c.stats(); s.Pending != 3*len(text) || s.OutBytes != 3*int64(len("value")) || r.groups.Sent() != 3*int64(len(text)) {
		t.Errorf("%d bytes are pending, %d were counted for the client and %d for the server", s.Pending, s.OutBytes, r.groups.Sent())
	}
	r.resume()
	if got := c.await(4)[3]; got != text || c.stats().Pending != 0 {
		t.Errorf("received %q, and %d bytes are still pending", got, c.stats().Pending)
	}
}

// TestBurstWaitsWithinTheBudget: a client holds no more than its share and one message, so it is not
// disconnected while it keeps up.
func TestBurstWaitsWithinTheBudget(t *testing.T) {
	r := newRig(t, true, false) // not parallel, because it looks for a goroutine
	c := r.subscribe("watch.k")
	r.groups.Share(4_000_000, 1000)
	r.pause()
	go func() {
		for range 20 {
			r.publisher.Publish("watch.k", make([]byte, 400)) // after an error, the client lacks a message
		}
	}()
	wait.Eventually(t, "the delivery waits", func() bool { return natstest.GoroutineIn("delivery.(*queue).wait") })
	if pending := c.stats().Pending; pending > 1000+420 {
		t.Errorf("the client holds %d bytes", pending)
	}
	r.resume()
	c.await(1 + 20)
}

// TestStuckClient: a client that does not read delays nobody in its group, and nats-server's limits
// still disconnect it.
func TestStuckClient(t *testing.T) {
	t.Parallel()
	for name, limit := range map[string]func(*server.Options){
		"write deadline": func(o *server.Options) { o.WriteDeadline = 2 * time.Second },
		"max_pending":    func(o *server.Options) { o.MaxPending, o.WriteDeadline = 1<<20, time.Hour },
	} {
		for _, secure := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, TLS %t", name, secure), func(t *testing.T) {
				t.Parallel()
				r := newRig(t, true, secure, limit)
				stuck, healthy := r.subscribe("watch.k"), r.subscribe("watch.k")
				stuck.stall()
				for i := range 50 {
					r.check(r.publisher.Publish("watch.k", make([]byte, 40_000)))
					healthy.await(2 + i)
				}
				wait.Eventually(t, "the stuck client is disconnected", func() bool { return r.server.GetClient(stuck.id) == nil })
			})
		}
	}
}

// TestGroupBehindARoute: events arrive over a route, and the other server stops sending them once
// the subscriptions have ended, in whichever way.
func TestGroupBehindARoute(t *testing.T) {
	t.Parallel()
	inCluster := func(o *server.Options) {
		o.Cluster = server.ClusterOpts{Name: "test", Host: "127.0.0.1", Port: server.RANDOM_PORT}
	}
	far := newRig(t, false, false, inCluster)
	r := newRig(t, true, false, inCluster, func(o *server.Options) {
		o.Routes = []*url.URL{{Scheme: "nats-route", Host: far.server.ClusterAddr().String()}}
	})
	r.barriers = far.barriers // also sees the clients' barriers, once the route is up
	wait.Eventually(t, "the route is up", func() bool {
		return r.server.GlobalAccount().Interest("barrier") == 2
	})
	limited, unsubscribed, closed := r.subscribe("watch.k"), r.subscribe("watch.k"), r.subscribe("watch.k")
	far.check(far.publisher.Publish("watch.k", []byte("first")))
	for _, c := range []*client{limited, unsubscribed, closed} {
		if got := c.await(2)[1]; !strings.Contains(got, "first") {
			t.Fatalf("received %q", got)
		}
	}
	limited.send("UNSUB 1 2")
	unsubscribed.send("UNSUB 1")
	closed.conn.Close()
	wait.Eventually(t, "neither server has an interest", func() bool {
		far.check(far.publisher.Publish("watch.k", nil))
		r.regroup()
		return !far.server.GlobalAccount().SubscriptionInterest("watch.k") && !r.server.GlobalAccount().SubscriptionInterest("watch.k")
	})
	if got := limited.stats().OutMsgs; got != 2 {
		t.Errorf("a subscription that is limited to 2 messages got %d", got)
	}
	limited.send("SUB watch.k 1")
	if got := limited.stats().Subs; len(got) != 1 {
		t.Errorf("after reusing the ID, the client has the subscriptions %q", got)
	}
}
