package nats

import (
	"context"
	"encoding/json"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
)

// heardLeader is a service with a client and a watch. The test publishes the beacons. The
// broker's maximum payload is so low that the leader cannot send long values.
type heardLeader struct {
	t   *testing.T
	ctx context.Context
	*kvtest.KV
	c    *Client
	w    *Watch
	beat *time.Ticker
	seq  uint64
	late uint64 // how many of the last events the beacons do not call published yet

	bundles bool // events are published in bundles, too

	answersAs atomic.Value // id of the cluster that answers
}

func startHeardLeader(t *testing.T, verify time.Duration, change ...func(*server.Options)) *heardLeader {
	t.Helper()
	l := &heardLeader{t: t, ctx: natstest.Context(t), beat: time.NewTicker(protocol.BeaconPeriod / 4)}
	t.Cleanup(l.beat.Stop)
	l.answersAs.Store("c")
	o := service.Options{Cluster: func() string { return l.answersAs.Load().(string) }}
	l.KV = kvtest.StartWith(t, kvtest.NewBackend(), o, append(change, func(o *server.Options) { o.MaxPayload = 4096 })...)
	var err error
	if l.c, err = NewClient(ClientOptions{Conn: natstest.Dial(t, l.Broker.ClientURL(), ClientConn()...), Verify: verify}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.c.Close)
	return l
}

func (l *heardLeader) watch() {
	l.t.Helper()
	var err error
	if l.w, err = l.c.Watch(l.ctx, ">", WatchOptions{}); err != nil {
		l.t.Fatal(err)
	}
}

func (l *heardLeader) beacon() {
	l.t.Helper()
	l.seq++
	data, err := json.Marshal(protocol.Beacon{Cluster: "c", Term: 1, Node: "n", Seq: l.seq, After: l.seq - 1, Published: l.Backend.Revision() - l.late, Bundles: l.bundles})
	if err != nil {
		l.t.Fatal(err)
	}
	if err := l.Client.Publish(l.c.o.Subjects.Beacon(), data); err != nil {
		l.t.Fatal(err)
	}
}

// write changes a key without publishing an event.
func (l *heardLeader) write(o Operation) {
	l.t.Helper()
	if _, err := l.Backend.Write(o, "").Wait(); err != nil {
		l.t.Fatal(err)
	}
}

// next returns the next update.
func (l *heardLeader) next() Update {
	l.t.Helper()
	for {
		u, ok, err := l.w.take()
		if err != nil {
			l.t.Fatal(err)
		}
		if ok {
			return u
		}
		select {
		case <-l.w.ready:
		case <-l.beat.C:
			l.beacon()
		case <-l.ctx.Done():
			l.t.Fatal("no update arrives")
		}
	}
}

// until returns the next update of the given kind.
func (l *heardLeader) until(kind UpdateKind) Update {
	l.t.Helper()
	for {
		if u := l.next(); u.Kind == kind {
			return u
		}
	}
}

// TestIntruder: while the leader's beacons arrive, a watch takes no answer of another cluster, which has the same subjects
// by mistake.
func TestIntruder(t *testing.T) {
	t.Parallel()
	l := startHeardLeader(t, 0)
	l.watch()
	l.until(Synced)
	for heard := ""; heard == ""; heard, _ = l.c.monitor.cluster() {
		<-l.beat.C
		l.beacon()
	}
	l.answersAs.Store("intruder")
	l.write(Operation{Key: "k"})
	l.w.ask()
	if u := l.next(); u.Kind != Stale || !strings.Contains(u.Cause, "another cluster with the same subjects replied") {
		t.Errorf("the watch returns %+v", u)
	}
	l.answersAs.Store("c")
	if u := l.next(); u.Kind != Changed || u.Event.Key != "k" {
		t.Errorf("then the watch returns %+v", u)
	}
}

// TestFailingResyncIsReported checks that a watch is stale, and tells the reason, while
// beacons arrive but the leader cannot send the missing changes.
func TestFailingResyncIsReported(t *testing.T) {
	t.Parallel()
	l := startHeardLeader(t, 0)
	l.write(Operation{Key: "big", Value: make([]byte, 5000)})
	l.beacon()
	l.watch()
	if u := l.until(Stale); !strings.Contains(u.Cause, "413") {
		t.Errorf("the cause of Stale is %q", u.Cause)
	}
	l.write(Operation{Key: "big", Value: []byte("small")})
	if u := l.until(Changed); string(u.Event.Value) != "small" {
		t.Errorf("the next update is %+v", u.Event)
	}
	l.until(Fresh)
}

// TestFailingVerificationIsReported checks the same if only a verification would reveal that a
// change is missing.
func TestFailingVerificationIsReported(t *testing.T) {
	t.Parallel()
	l := startHeardLeader(t, time.Second)
	l.write(Operation{Key: "small", Value: []byte("small")})
	l.beacon()
	l.watch()
	l.until(Synced)
	l.write(Operation{Key: "big", Value: make([]byte, 5000)})
	if u := l.until(Stale); !strings.Contains(u.Cause, "413") {
		t.Errorf("the cause of Stale is %q", u.Cause)
	}
	l.w.check()
	if n := l.w.Stats().Pending; n != 0 {
		t.Errorf("update %+v arrives before the watch can resync", l.next())
	}
	l.write(Operation{Key: "big", Value: []byte("medium")})
	if u := l.next(); u.Kind != Changed || string(u.Event.Value) != "medium" {
		t.Errorf("the next update is %+v", u)
	}
	if u := l.next(); u.Kind != Fresh || u.Revision != l.Backend.Revision() {
		t.Errorf("the next update is %+v", u)
	}
}
