package watch_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// largeBatch returns puts that span several bundles.
func largeBatch(prefix string, size int) (puts []nats.Operation) {
	for i := range size {
		puts = append(puts, nats.Operation{Key: fmt.Sprintf("%s%04d", prefix, i), Value: fmt.Appendf(nil, "%0*d", 400_000/size, i)})
	}
	return puts
}

// wantWhole checks that the next changes of a watch are those of a batch, in their order.
func wantWhole(t *testing.T, name string, next func() *fanout.Event, batch []nats.Operation) {
	t.Helper()
	for i, o := range batch {
		if e := next(); e.Op != fanout.Put || e.Key != o.Key {
			t.Fatalf("%s: change %d is %v %s, want a put of %s", name, i, e.Op, e.Key, o.Key)
		}
	}
}

func changesOf(t *testing.T, w *nats.Watch) func() *fanout.Event {
	ctx := wait.Bounded(t)
	return func() *fanout.Event {
		for {
			if u, err := w.Next(ctx); err != nil {
				t.Fatal(err)
			} else if u.Kind == nats.Changed {
				return u.Event
			}
		}
	}
}

// awaitOneStep waits until a mirror shows something, which must be all of a batch.
func awaitOneStep(t *testing.T, m *fanout.Mirror, size int) {
	t.Helper()
	wait.Eventually(t, "the mirror shows the batch", func() bool {
		shown := m.State().Len()
		if shown != 0 && shown != size {
			t.Fatalf("the mirror shows %d of the batch's %d keys", shown, size)
		}
		return shown == size
	})
}

// The batch exceeds the buffers of the in-process watcher and of the HTTP watch.
func TestEveryWatcherGetsALargeBatch(t *testing.T) {
	t.Parallel()
	for name, config := range map[string]func(*testing.T) node.Config{
		"embedded": func(t *testing.T) node.Config { return clustertest.Single(t) },
		"external": func(t *testing.T) node.Config { return clustertest.OnBroker(t, clustertest.ExternalBroker(t)) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			ctx, c := wait.Bounded(t), config(t)
			clustertest.WithHTTP(&c)
			n := clustertest.StartReady(t, c)
			url := c.NATSURL
			if url == "" {
				url = n.NATSURL()
			}
			client := clustertest.NewClient(t, url)
			var mirrors []*fanout.Mirror
			for _, source := range []fanout.Source{n, client} {
				m, err := source.Mirror(ctx, "app.>")
				if err != nil {
					t.Fatal(err)
				}
				defer m.Close()
				mirrors = append(mirrors, m)
			}
			local := clustertest.Watch(t, n, "app.>", fanout.WithBuffer(16))
			watches := map[string]func() *fanout.Event{"in-process": func() *fanout.Event { return clustertest.Next(t, local) }}
			for name, o := range map[string]nats.WatchOptions{"self-healing": {}, "raw": {Raw: true}} {
				w, err := client.Watch(ctx, "app.>", o)
				if err != nil {
					t.Fatal(err)
				}
				defer w.Stop()
				if u, err := w.Next(ctx); err != nil || u.Kind != nats.Synced {
					t.Fatalf("%s watch: %+v, %v; want it to sync", name, u, err)
				}
				watches[name] = changesOf(t, w)
			}
			stream := clustertest.WatchHTTP(t, n.HTTPURL()+"/v1/watch?match=app.>", "")

			batch := largeBatch("app.", nats.MaxLargeOperations)
			if _, err := client.Batch(ctx, batch); err != nil {
				t.Fatal(err)
			}
			for _, m := range mirrors {
				awaitOneStep(t, m, len(batch))
			}
			for name, next := range watches {
				wantWhole(t, name, next, batch)
			}
			for _, o := range batch {
				stream.Wants(fmt.Sprintf("put %s %s", o.Key, o.Value))
			}
		})
	}
}

// TestExternalNATSIsLostInsideALargeBatch cuts the node's connections while it publishes.
func TestExternalNATSIsLostInsideALargeBatch(t *testing.T) {
	t.Parallel()
	ctx, conn := wait.Bounded(t), clustertest.ExternalBroker(t)
	link := faultnet.NewLink(t, strings.TrimPrefix(conn.ConnectedUrl(), "nats://"))
	config := clustertest.OnBroker(t, conn)
	config.NATSURL = link.URL()
	n := clustertest.StartReady(t, config)
	client, plain := clustertest.NewClient(t, conn.ConnectedUrl()), clustertest.Subscribe(t, conn, "app.>")
	m, err := client.Mirror(ctx, "app.>")
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	w, err := client.WatchFrom(ctx, "app.>", fmt.Sprint(n.Revision()), nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()

	batch := largeBatch("app.", 2000)
	var puts []node.Op
	for _, o := range batch {
		puts = append(puts, node.OpPut(o.Key, o.Value))
	}
	link.StallAfter(faultnet.ToServer, 200_000)
	if _, err := n.Batch(ctx, puts); err != nil {
		t.Fatal(err)
	}
	plain.Until("a part of the batch arrives", func(s *clustertest.Subscriber) bool { return len(s.Events) > 0 })
	link.Cut()
	link.Heal()
	awaitOneStep(t, m, len(batch))
	clustertest.Put(t, n, "app.last", "")
	wantWhole(t, "WatchFrom", changesOf(t, w), append(batch, nats.Operation{Key: "app.last"}))
}

// largeBatchFaults cuts the clients' connections, resets a route, and kills the leader, each while
// a large batch is on its way. The batches are under once.>, whose mirrors and replays the trial
// compares with the log.
func (r *trial) largeBatchFaults() {
	for i, name := range []string{"cut clients", "reset route", "killed leader"} {
		leader, others := r.leader()
		path := r.ClientPath(others[0])
		if i > 0 {
			path = r.RoutePath(leader, others[0])
		}
		const rate = 256 << 10
		path.Each(func(k *faultnet.Link) { k.Slow(rate, rate) })
		prefix := fmt.Sprintf("once.large%d.", i)
		batch := largeBatch(prefix, 300+r.rng.IntN(700))
		var puts []node.Op
		for _, o := range batch {
			puts = append(puts, node.OpPut(o.Key, o.Value))
		}
		wait.Eventually(r.t, "a large batch is acknowledged", func() bool {
			_, err := clustertest.AwaitLeader(r.t, r.living()).Batch(wait.Bounded(r.t), puts, node.RequestID(prefix))
			return err == nil
		})
		arrived := 0
		for deadline := time.Now().Add(2 * time.Second); arrived == 0 && time.Now().Before(deadline); { // a paused host can lose the route
			time.Sleep(time.Millisecond)
			arrived = r.audience(others[0]).received(prefix)
		}
		path.Hold(true, true)
		if name == "killed leader" {
			r.audience(leader).gone = true
			clustertest.Kill(r.t, leader, others[1])
		}
		path.Each((*faultnet.Link).Cut)
		path.Heal()
		r.t.Logf("%s after %d of %d changes", name, arrived, len(batch))
		r.settle()
	}
}

// received returns how many events under a prefix the plain subscriber has received.
func (a *audience) received(prefix string) (events int) {
	a.plain.Lock()
	defer a.plain.Unlock()
	for _, e := range a.plain.Events {
		if strings.HasPrefix(e.Key, prefix) {
			events++
		}
	}
	return events
}
