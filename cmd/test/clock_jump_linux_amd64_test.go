package test

import (
	"fmt"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/cmd/internal/clitest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// putFor sets a key with a TTL, and returns its revision.
func putFor(t *testing.T, conn *natsgo.Conn, key string, ttl time.Duration) string {
	t.Helper()
	m := natsgo.NewMsg("kv.put." + key)
	m.Header.Set(protocol.HeaderTTL, ttl.String())
	reply, err := conn.RequestMsg(m, wait.Timeout)
	if err != nil || reply.Header.Get(protocol.HeaderRev) == "" {
		t.Fatalf("put %s: %v, %v", key, err, reply)
	}
	return reply.Header.Get(protocol.HeaderRev)
}

// eventOf returns the next event of a key with this operation. It skips others.
func eventOf(t *testing.T, events *natsgo.Subscription, key, op string) *natsgo.Msg {
	t.Helper()
	for ctx := wait.Bounded(t); ; {
		m, err := events.NextMsgWithContext(ctx)
		if err != nil {
			t.Fatalf("no %s of %s: %v", op, key, err)
		}
		if m.Subject == "watch."+key && m.Header.Get(protocol.HeaderOp) == op {
			return m
		}
	}
}

// expiryOf records when a key's expiry is published, and must be called before it is. A test that
// waited for several keys in turn could notice an expiry late.
func expiryOf(t *testing.T, conn *natsgo.Conn, key string) (at func() time.Time) {
	t.Helper()
	expired := make(chan time.Time, 1)
	if _, err := conn.Subscribe("watch."+key, func(m *natsgo.Msg) {
		if m.Header.Get(protocol.HeaderOp) == "expire" {
			select {
			case expired <- time.Now():
			default: // the event was published again
			}
		}
	}); err != nil {
		t.Fatal(err)
	}
	return func() time.Time {
		t.Helper()
		select {
		case at := <-expired:
			return at
		case <-wait.Bounded(t).Done():
			t.Fatalf("%s did not expire", key)
			panic("unreachable")
		}
	}
}

// TestWallClockJumps moves each node's wall clock days forward or back while the cluster elects
// leaders. Keys expire, but never early, which a wrong clock would cause by hours. Revisions
// increase, and no write is lost. The events' timestamps prove that the nodes saw the changed
// clocks.
func TestWallClockJumps(t *testing.T) {
	t.Parallel()
	c := clitest.NewCluster(t, 3, nil)
	clocks := make([]*wallClock, 3)
	for i := range 3 {
		c.Nodes[i], clocks[i] = startWithClock(t, c.Env, c.Args[i]...)
	}
	for _, p := range c.Nodes {
		p.AwaitReady()
	}
	leader := c.Leader()
	others := []int{(leader + 1) % 3, (leader + 2) % 3}
	conn := clitest.Dial(t, "nats://"+c.NATS[others[0]])
	events, err := conn.SubscribeSync("watch.>")
	if err != nil {
		t.Fatal(err)
	}
	shortEnds, middleEnds := expiryOf(t, conn, "short"), expiryOf(t, conn, "middle")
	if err := conn.Flush(); err != nil {
		t.Fatal(err)
	}
	acknowledged := clitest.PutSome(t, conn, "before", 5)

	// shows puts a key, and compares the time in the event with the clock of the node.
	shows := func(key string, hours ...time.Duration) {
		t.Helper()
		for k, revision := range clitest.PutSome(t, conn, key, 1) {
			acknowledged[k] = revision
		}
		text := eventOf(t, events, key+".0", "put").Header.Get(protocol.HeaderTime)
		at, err := time.Parse(time.RFC3339Nano, text)
		if err != nil {
			t.Fatal(err)
		}
		for _, h := range hours {
			if d := at.Sub(time.Now().Add(h * time.Hour)).Abs(); d < time.Hour/2 {
				return
			}
		}
		t.Fatalf("the change's time is %v, want one of %v hours from now: the clock did not jump", at, hours)
	}

	const short, middle = time.Second, 4 * time.Second
	long := putFor(t, conn, "long", time.Hour)
	asked := time.Now() // all times here are compared by the monotonic clock
	putFor(t, conn, "short", short)
	putFor(t, conn, "middle", middle)
	for i, hours := range []int8{100, -100, 120, -10, 3} {
		for n, clock := range clocks { // on a busy host, the leader may change at any time
			clock.set(hours + int8(n))
		}
		h := time.Duration(hours)
		shows(fmt.Sprint("jump", i), h, h+1, h+2)
	}
	if lived := shortEnds().Sub(asked); lived < short {
		t.Errorf("a key with a TTL of %v expired after %v", short, lived)
	}

	clocks[others[0]].set(-100)
	clocks[others[1]].set(50)
	c.Nodes[leader].Kill()
	shows("elected", -100, 50)
	for _, i := range others {
		clocks[i].set(-120)
	}
	shows("back", -120)
	if lived := middleEnds().Sub(asked); lived < middle {
		t.Errorf("a key with a TTL of %v expired after %v", middle, lived)
	}
	wantKey(t, conn, "long", "", long)

	c.Args[leader] = withFlag(c.Args[leader], "--http", "127.0.0.1:0")
	c.Restart(leader)
	for key, revision := range clitest.PutSome(t, conn, "after", 5) {
		acknowledged[key] = revision
	}
	wait.Eventually(t, "the restarted node catches up", func() bool { // takes seconds, because Raft's leader backs off
		return statusOf(t, c.Nodes[leader]).Revision >= acknowledged["after.4"]
	})
	c.WantAll(acknowledged)
	last := uint64(0)
	for _, key := range []string{"before.4", "jump0.0", "jump1.0", "jump2.0", "jump3.0", "jump4.0", "elected.0", "back.0", "after.0"} {
		if acknowledged[key] <= last {
			t.Errorf("%s is at revision %d, want it above the earlier change at %d", key, acknowledged[key], last)
		}
		last = acknowledged[key]
	}
}
