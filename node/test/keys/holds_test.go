package keys_test

import (
	"context"
	"errors"
	"fmt"
	stdlog "log"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/atomicfile"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// startForHolds starts a node on which keys expire only when the test advances the time. It has no
// disk, because Hold waits only briefly for each reply.
func startForHolds(t *testing.T) *node.Node {
	t.Helper()
	config := clustertest.SingleInMemory(t)
	clustertest.StoppedClock(&config)
	return clustertest.StartReady(t, config)
}

// TestHeldKeys: held keys are renewed without events, restored after an outage, and deleted when
// their owner stops. A key that another client has written is left alone.
func TestHeldKeys(t *testing.T) {
	t.Parallel()
	const services, ttl = 100, 3 * time.Second
	n := startForHolds(t)
	c := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...))
	w, err := n.Watch(t.Context(), "svc.>")
	if err != nil {
		t.Fatal(err)
	}
	holding, end := context.WithCancel(t.Context())
	defer end()
	ended := make(chan error, services)
	for i := range services {
		go func() { ended <- c.Hold(holding, fmt.Sprintf("svc.%d", i), []byte("10.0.0.5:80"), ttl) }()
	}
	present := func(want int) func() bool { return func() bool { return n.Status().Keys == want } }
	wait.Eventually(t, "all services are registered", present(services))
	for range 3 {
		clustertest.Advance(t, n, ttl*2/3)
		for i := range services {
			wait.Eventually(t, "each key is renewed", func() bool {
				e, err := n.Get(wait.Bounded(t), fmt.Sprintf("svc.%d", i))
				if err != nil {
					t.Fatal(err)
				}
				left, _ := n.Remaining(e)
				return left == ttl
			})
		}
	}
	events := 0
	for _, ok := w.TryNext(); ok; _, ok = w.TryNext() {
		events++
	}
	if events != services {
		t.Errorf("%d services caused %d events, want one each", services, events)
	}
	if _, err := c.Delete(t.Context(), "svc.7"); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the lost key is recreated", present(services))
	if _, err := c.Put(t.Context(), "svc.7", []byte("another one")); err != nil {
		t.Fatal(err)
	}
	if err := natstest.Receive(t, natstest.Context(t), "Hold returns for a key that was taken over", ended); !errors.Is(err, nats.ErrConflict) {
		t.Errorf("Hold returned %v, want ErrConflict", err)
	}
	end()
	for range services - 1 {
		if err := wait.Receive(t, "a canceled Hold returns", ended); !errors.Is(err, context.Canceled) {
			t.Errorf("Hold returned %v, want context.Canceled", err)
		}
	}
	if keys := n.Status().Keys; keys != 1 {
		t.Errorf("%d keys are left, want only the other owner's", keys)
	}
	go func() { ended <- c.Hold(t.Context(), "svc.8", nil, ttl) }()
	wait.Eventually(t, "another service is registered", present(2))
	c.Close()
	if keys := n.Status().Keys; keys != 1 {
		t.Errorf("%d keys are left after the client was closed, want 1", keys)
	}
	if err := wait.Receive(t, "the closed client's Hold returns", ended); !errors.Is(err, nats.ErrClientClosed) {
		t.Errorf("Hold returned %v, want ErrClientClosed", err)
	}
}

// TestHoldThroughAnOutage: an outage that is shorter than the TTL causes no event.
func TestHoldThroughAnOutage(t *testing.T) {
	t.Parallel()
	const ttl = 12 * time.Second
	n := startForHolds(t)
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	log := &clustertest.Log{}
	c := clustertest.ClientOn(t, clustertest.LinkConn(t, k), func(o *nats.ClientOptions) {
		o.Logger = slog.New(slog.NewTextHandler(log, nil))
		o.Timeout = time.Second // the put's reply may not arrive before the outage
	})
	go c.Hold(t.Context(), "svc.a", []byte("10.0.0.5:80"), ttl)
	var registered fsm.Entry
	wait.Eventually(t, "the key is registered", func() (ok bool) {
		var err error
		registered, err = n.Get(wait.Bounded(t), "svc.a")
		return err == nil
	})
	k.Refuse()
	wait.Eventually(t, "the client logs that the key may be missing", func() bool { return len(log.Lines("no node responds, so a held key may be missing")) == 1 })
	clustertest.Advance(t, n, ttl/2)
	k.Allow()
	wait.Eventually(t, "the key is renewed", func() bool {
		e, err := n.Get(wait.Bounded(t), "svc.a")
		if err != nil || e.Revision != registered.Revision {
			t.Fatalf("after the outage the key is at revision %d, %v; want %d", e.Revision, err, registered.Revision)
		}
		left, _ := n.Remaining(e)
		return left == ttl
	})
	wait.Eventually(t, "the client logs that nodes are responding again", func() bool { return len(log.Lines("nodes are responding again")) == 1 })
}

// TestHoldThroughRejections: an expired key is recreated once the store has room and the user has
// permission again. Both changes of state are logged.
func TestHoldThroughRejections(t *testing.T) {
	t.Parallel()
	const ttl, allowed = time.Second, `{publish: ">", subscribe: ">"}`
	users := func(permissions string) string {
		return `authorization { timeout: 30, users = [{user: app, password: secret, permissions: ` + permissions + `}] }`
	}
	value := make([]byte, 100_000)
	for name, permissions := range map[string]string{
		"full store":      "",
		"may not publish": `{publish: {deny: ">"}, subscribe: ">"}`,
		"no permissions":  `{publish: {deny: ">"}, subscribe: {deny: ">"}}`,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.SingleInMemory(t)
			clustertest.StoppedClock(&config)
			config.NATSConfig, config.MaxDataBytes = clustertest.NATSConfigFile(t, users(allowed)), 1_000_000
			n, log := clustertest.StartReady(t, config), &clustertest.Log{}
			permit := func(permissions string) {
				if err := atomicfile.WriteFile(config.NATSConfig, []byte(users(permissions)), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			conn := clustertest.Connect(t, strings.Replace(n.NATSURL(), "//", "//app:secret@", 1), nats.ClientConn()...)
			c := clustertest.ClientOn(t, conn, func(o *nats.ClientOptions) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) })
			go c.Hold(t.Context(), "svc.a", value, ttl)
			held := func() bool {
				_, err := n.Get(wait.Bounded(t), "svc.a")
				return err == nil
			}
			rejected := func() bool { return log.Lines("a held key was rejected") != nil }
			wait.Eventually(t, "the key is held", held)

			if permissions == "" {
				// One batch takes the key's room, so that Hold cannot recreate it in between.
				for i := 0; ; i++ {
					if _, err := n.Put(t.Context(), fmt.Sprint("junk.", i), value[:10_000]); err != nil {
						break
					}
				}
				swap := []nats.Operation{{Key: "svc.a", Delete: true}, {Key: "svc.b", Value: value[:90_000]}}
				if _, err := c.Batch(t.Context(), swap); err != nil {
					t.Fatal(err)
				}
			} else {
				permit(permissions)
			}
			wait.Eventually(t, "the rejection is logged", rejected)
			clustertest.Advance(t, n, 2*ttl)
			wait.Eventually(t, "the key is gone", func() bool { return !held() })

			permit(allowed)
			if permissions == "" {
				for _, key := range []string{"svc.b", "junk.0", "junk.1"} {
					if _, err := n.Delete(t.Context(), key); err != nil {
						t.Fatal(err)
					}
				}
			}
			wait.Eventually(t, "the recovery is logged", func() bool { return log.Lines("the held key was accepted") != nil })
			if !held() || log.Lines("rewritten repeatedly") != nil {
				t.Errorf("held = %v, want true and no warning about rewrites; logged %q", held(), log.Lines(""))
			}
		})
	}
}

// TestHoldIsRejected: Hold and Register fail immediately for a key that can never be held.
func TestHoldIsRejected(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, n, "permanent", "of somebody else")
	c := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...))
	for name, test := range map[string]struct {
		key   string
		value []byte
		ttl   time.Duration
		want  error
	}{
		"no ttl":     {"a", nil, 0, fanout.ErrBadOption},
		"no key":     {"", nil, time.Minute, fanout.ErrBadKey},
		"permanent":  {"permanent", nil, time.Minute, nats.ErrConflict},
		"long value": {"a", make([]byte, 3<<20), time.Minute, nats.ErrTooLarge},
	} {
		if err := c.Hold(wait.Bounded(t), test.key, test.value, test.ttl); !errors.Is(err, test.want) {
			t.Errorf("%s: %v, want %v", name, err, test.want)
		}
		if _, err := c.Register(wait.Bounded(t), test.key, test.value, test.ttl); !errors.Is(err, test.want) {
			t.Errorf("%s: Register: %v, want %v", name, err, test.want)
		}
	}
	if e, err := n.Get(wait.Bounded(t), "permanent"); err != nil || string(e.Value) != "of somebody else" {
		t.Errorf("the key without a TTL is %q, %v; want it unchanged", e.Value, err)
	}
}

// TestRegister: the key exists when Register returns, outlives the context, returns after another
// client has overwritten and deleted it, and is gone when unregister returns. The conflict is
// logged even if the client has no logger.
func TestRegister(t *testing.T) { // not parallel, because it redirects the default logger
	n, log := startForHolds(t), &clustertest.Log{}
	defer stdlog.SetOutput(stdlog.Writer())
	stdlog.SetOutput(log)
	c := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...), func(o *nats.ClientOptions) { o.Logger = nil })
	value := func() string {
		e, err := n.Get(wait.Bounded(t), "svc.a")
		if err != nil && !errors.Is(err, fsm.ErrNotFound) {
			t.Fatal(err)
		}
		return string(e.Value)
	}
	ctx, cancel := context.WithCancel(wait.Bounded(t))
	unregister, err := c.Register(ctx, "svc.a", []byte("mine"), time.Second)
	cancel()
	if err != nil || value() != "mine" {
		t.Fatalf("Register() = %v, and the key is %q; want it stored", err, value())
	}

	clustertest.Put(t, n, "svc.a", "theirs")
	wait.Eventually(t, "the conflict is logged", func() bool { return log.Lines("another client changed a held key") != nil })
	if got := value(); got != "theirs" {
		t.Fatalf("the other client's key is %q, want it unchanged", got)
	}
	if _, err := n.Delete(t.Context(), "svc.a"); err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the key is created again", func() bool { return value() == "mine" })

	unregister()
	unregister()
	if got := value(); got != "" {
		t.Errorf("the key is %q after unregister, want it deleted", got)
	}
}

// TestRegisterWithoutANode: Register waits for a node until its context ends, and then reports
// both.
func TestRegisterWithoutANode(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	log := &clustertest.Log{}
	c := clustertest.ClientOn(t, clustertest.Connect(t, broker.ClientURL(), nats.ClientConn()...), func(o *nats.ClientOptions) {
		o.Logger, o.Timeout = slog.New(slog.NewTextHandler(log, nil)), 100*time.Millisecond
	})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := c.Register(ctx, "svc.a", nil, time.Second)
		ended <- err
	}()
	wait.Eventually(t, "the outage is logged", func() bool { return log.Lines("no node responds") != nil })
	cancel()
	err := natstest.Receive(t, wait.Bounded(t), "Register returns", ended)
	if !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "no node responds") {
		t.Errorf("Register() = %v, want context.Canceled and that no node responds", err)
	}
}

// TestListResumesAfterDisconnect: an interrupted list continues on the next connection, without
// waiting until the next chunk is overdue.
func TestListResumesAfterDisconnect(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	const keys = 2000
	for i := 0; i < keys; i += 100 {
		var ops []node.Op
		for j := range 100 {
			ops = append(ops, node.OpPut(fmt.Sprintf("k.%06d", i+j), make([]byte, 2000)))
		}
		if _, err := n.Batch(wait.Bounded(t), ops); err != nil {
			t.Fatal(err)
		}
	}
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	c := clustertest.ClientOn(t, clustertest.LinkConn(t, k))
	wait.Faster(t, "the list", protocol.AckTime, func() time.Duration {
		l, err := c.List(wait.Bounded(t), "k.*")
		if err != nil {
			t.Fatal(err)
		}
		began, count := time.Now(), 0
		for _, err := range l.All() {
			if err != nil {
				t.Fatalf("the list failed after %d entries: %v", count, err)
			}
			count++
			if count == keys/10 {
				k.Cut()
			}
		}
		if count != keys {
			t.Fatalf("listed %d entries, want %d", count, keys)
		}
		return time.Since(began)
	})
}
