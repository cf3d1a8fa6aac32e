package raftwatch

import (
	"fmt"
	"testing"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// TestFollow: a position lasts until the ring has lost a change of its own keys.
func TestFollow(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	c.nodes[0].machineOptions = func(o *Options) { o.Ring.Slots = 16 }
	c.start()
	wrapRing := func(value string) {
		for i := range 64 {
			c.apply(fmt.Sprint("other=", value, i))
		}
	}
	c.apply("db.a=1")
	conn := natstest.Dial(t, c.url)
	f := natstest.Follow(t, conn, "kv.since", "service.db.>", "Kv-Prev", "true")
	f.Want("reset", "put service.db.a=1")

	wrapRing("a")
	c.apply("db.b=2 db.a=2")
	c.apply("-db.a")
	f.Want("was service.db.a=1", "put service.db.a=2", "put service.db.b=2", "was service.db.a=2", "delete service.db.a=")

	c.apply("db.b=3")
	wrapRing("b")
	c.apply("db.b=4")
	f.Want("reset", "put service.db.b=4")

	c.apply("db.b=5")
	wrapRing("c")
	f.Want("reset", "put service.db.b=5")

	// A cluster that was rebuilt under the same name has lower revisions.
	natstest.Follow(t, conn, "kv.since", "service.db.>", "Kv-Position", "1000"+f.Header.Get("Kv-Position")).Want("reset", "put service.db.b=5")
}

func TestWatchFrom(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	position := c.apply("db=1")
	c.apply("db=2")
	c.apply("db=3")
	w, err := c.client().WatchFrom(t.Context(), ">", fmt.Sprint(position), nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	for ctx, got := wait.Bounded(t), ""; got != "23"; {
		u, err := w.Next(ctx)
		if err != nil || u.Kind == nats.Synced {
			t.Fatalf("the watch returned the values %q and then %v, %v; want 2 and 3", got, u.Kind, err)
		}
		if u.Kind == nats.Changed {
			got += string(u.Event.Value)
		}
	}
}
