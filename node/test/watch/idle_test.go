package watch_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

const (
	ordinaryBeacons = "_watch.beacon"
	slowBeacons     = "_watch.slow"
	slowPeriod      = 2 * time.Second
	beaconSlack     = 800 * time.Millisecond // how late a beacon may be before a client counts it as lost
)

func withSlowBeacons(c *node.Config) { c.BeaconPeriod = slowPeriod }

func verifyOften(o *nats.ClientOptions) { o.Verify = slowPeriod }

// awaitBeacons waits until a connection subscribes to exactly these subjects of beacons, at the
// server of one of the nodes.
func awaitBeacons(t *testing.T, nodes []*node.Node, conn *natsgo.Conn, want ...string) {
	t.Helper()
	wait.Eventually(t, fmt.Sprintf("the client subscribes to %q", want), func() bool {
		id, _ := conn.GetClientID()
		return slices.ContainsFunc(nodes, func(n *node.Node) bool {
			s := clustertest.Inside(n).Broker.Server().(*server.Server)
			z, err := s.Connz(&server.ConnzOptions{CID: id, Subscriptions: true})
			if err != nil || s.ID() != conn.ConnectedServerId() || len(z.Conns) != 1 {
				return false
			}
			got := slices.DeleteFunc(z.Conns[0].Subs, func(s string) bool { return !strings.HasPrefix(s, "_watch.") })
			return slices.Equal(slices.Sorted(slices.Values(got)), want)
		})
	})
}

// TestIdleMirrorSendsNoRequests: while other keys change, a mirror keeps up with the store's
// revision without a request. It still finds a lost last change, from any node that has the
// published revision.
func TestIdleMirrorSendsNoRequests(t *testing.T) {
	t.Parallel()
	for name, period := range map[string]time.Duration{"default": 0, "slow beacons": slowPeriod} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			config := clustertest.SingleInMemory(t)
			config.BeaconPeriod = period
			n := clustertest.StartReady(t, config)
			var replies atomic.Int64
			lossy := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
				if strings.HasPrefix(subject, "_INBOX") {
					replies.Add(1)
				}
				return hasEvents(subject)
			})
			link := faultnet.NewLink(t, lossy.Addr(), faultnet.Recording)
			m, err := clustertest.NewClient(t, link.URL(), verifyOften).Mirror(wait.Bounded(t), "app.>")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(m.Close)
			wait.Unpaused(t, beaconSlack, func() error {
				before, revision := replies.Load(), clustertest.Put(t, n, "other", "v")
				wait.Eventually(t, "the mirror reaches the revision", func() bool { return m.State().Revision() >= revision })
				if got := replies.Load() - before; got > 0 {
					return fmt.Errorf("the mirror received %d replies, want none", got)
				}
				return nil
			})
			wait.Unpaused(t, beaconSlack, func() error {
				revision := clustertest.Put(t, n, "app.k", fmt.Sprint(n.Revision()))
				wait.Eventually(t, "the mirror finds the lost change", func() bool {
					e := m.State().Entry("app.k")
					return e != nil && e.Revision == revision
				})
				if header := fmt.Sprintf("Kv-Min-Rev: %d\r", revision); !link.Saw(header) {
					return fmt.Errorf("the client sent no request with %q", header)
				}
				return nil
			})
		})
	}
}

// TestSummariesHideNoLostChange: a mirror that receives no events finds every kind of change, of a
// key that needs escaping.
func TestSummariesHideNoLostChange(t *testing.T) {
	t.Parallel()
	const key = "a b.*.é\u00a0"
	for name, change := range map[string]func(context.Context, *nats.Client) error{
		"delete": func(ctx context.Context, c *nats.Client) error {
			_, err := c.Delete(ctx, key)
			return err
		},
		"batch": func(ctx context.Context, c *nats.Client) error {
			_, err := c.Batch(ctx, []nats.Operation{{Key: "x"}, {Key: key, Delete: true}, {Key: "y"}})
			return err
		},
		"purge": func(ctx context.Context, c *nats.Client) error {
			_, err := c.PurgeAll(ctx, ">")
			return err
		},
		"expiry": func(ctx context.Context, c *nats.Client) error { return c.Renew(ctx, key, time.Second) },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
			link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), hasEvents)
			client := clustertest.NewClient(t, "nats://"+link.Addr(), func(o *nats.ClientOptions) { o.Verify = time.Second })
			if _, err := client.Put(wait.Bounded(t), key, nil, nats.TTL(time.Hour)); err != nil {
				t.Fatal(err)
			}
			m, err := client.Mirror(wait.Bounded(t), fanout.SubjectForm(key))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(m.Close)
			revision := clustertest.Put(t, n, "other", "v")
			wait.Eventually(t, "the mirror has verified its key", func() bool {
				return m.State().Revision() >= revision && m.State().Entry(key) != nil
			})
			if err := change(wait.Bounded(t), client); err != nil {
				t.Fatal(err)
			}
			wait.Eventually(t, "the mirror finds the lost change", func() bool { return m.State().Entry(key) == nil })
		})
	}
}

// TestSlowBeacons: a client changes to slow beacons, and still learns of a restore, a lost
// connection and a silent node.
func TestSlowBeacons(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	withSlowBeacons(&config)
	n := clustertest.StartReady(t, config)
	nodes, link := []*node.Node{n}, faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	clustertest.Put(t, n, "a", "1")
	var backup bytes.Buffer
	if _, err := n.Backup(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	clustertest.Put(t, n, "b", "1")
	conn := clustertest.Connect(t, link.URL(), nats.ClientConn()...)
	m := clustertest.MirrorOf(t, clustertest.ClientOn(t, conn, noVerify), ">", nats.WatchOptions{})
	awaitBeacons(t, nodes, conn, slowBeacons)
	if s := m.Watch.Stats(); s.Losses > 0 {
		t.Errorf("changing the subject counted as a loss: %+v", s)
	}

	m.Lock()
	m.Back = true
	m.Unlock()
	if _, err := n.Restore(wait.Bounded(t), &backup); err != nil {
		t.Fatal(err)
	}
	m.Equals("after the restore", map[string]string{"a": "1"})

	isFresh := func() bool { return m.Told(nats.Stale) == m.Told(nats.Fresh) }
	wait.Eventually(t, "the watch is fresh", isFresh)
	link.Stall(faultnet.ToClient)
	wait.Eventually(t, "the watch reports the silence", func() bool { return !isFresh() })
	link.Resume(faultnet.ToClient)
	link.Cut()
	wait.Eventually(t, "the watch is fresh again", isFresh)
	awaitBeacons(t, nodes, conn, slowBeacons)
}

// TestLeaderWithoutBeaconPeriod: a new leader that has the default period calls the clients back to
// ordinary beacons, without the loss that they would report after a silence.
func TestLeaderWithoutBeaconPeriod(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3, clustertest.InMemory, func(c *node.Config) {
		if c.ID == "n1" {
			withSlowBeacons(c)
		}
	})
	lead := func(n *node.Node) {
		wait.Eventually(t, n.ID()+" is the leader", func() bool {
			leader := clustertest.AwaitLeader(t, nodes)
			return leader == n || leader.Transfer(wait.Bounded(t), n.ID()) == nil
		})
	}
	conn := clustertest.Connect(t, nodes[2].NATSURL(), nats.ClientConn()...)
	m := clustertest.MirrorOf(t, clustertest.ClientOn(t, conn), ">", nats.WatchOptions{})
	wait.Unpaused(t, beaconSlack, func() error {
		lead(nodes[0])
		awaitBeacons(t, nodes, conn, slowBeacons)
		before := m.Watch.Stats().Losses
		lead(nodes[1])
		awaitBeacons(t, nodes, conn, ordinaryBeacons)
		if losses := m.Watch.Stats().Losses - before; losses > 0 {
			return fmt.Errorf("the watch counted %d losses, want none", losses)
		}
		return nil
	})
	clustertest.PutAtLeader(t, nodes, "k", "v")
	m.Equals("with the new leader", map[string]string{"k": "v"})
}

// TestSlowBeaconsUnavailable: a client keeps its ordinary beacons if the slow ones cannot reach it,
// or are of no use to it.
func TestSlowBeaconsUnavailable(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		publisher, client string // permissions
		dropped           bool
		verify            time.Duration
	}{
		"the node may not publish them":    {publisher: `publish: {deny: "_watch.slow"}`},
		"the client may not subscribe":     {client: `subscribe: {deny: "_watch.slow"}`},
		"the account does not import them": {dropped: true},
		"the client verifies more often":   {verify: time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			o, err := server.ProcessConfigFile(clustertest.NATSConfigFile(t, fmt.Sprintf(`listen: "127.0.0.1:-1"
				authorization { users: [
					{user: service, password: s}
					{user: publisher, password: s, permissions: {%s}}
					{user: client, password: s, permissions: {%s}}
				] }`, c.publisher, c.client)))
			if err != nil {
				t.Fatal(err)
			}
			s, _ := natstest.Serve(t, o)
			address, log := s.Addr().String(), new(clustertest.Log)
			config := clustertest.Single(t)
			config.NATS, config.NATSURL, config.NATSPublisherURL = "", "nats://service:s@"+address, "nats://publisher:s@"+address
			config.BeaconPeriod, config.Logger = slowPeriod, slog.New(slog.NewTextHandler(log, nil))
			n := clustertest.StartReady(t, config)
			var ordinary atomic.Int64
			link := faultnet.NewLossyLink(t, address, func(subject string) bool {
				if subject == ordinaryBeacons {
					ordinary.Add(1)
				}
				return c.dropped && subject == slowBeacons
			})
			client := clustertest.NewClient(t, "nats://client:s@"+link.Addr(), func(o *nats.ClientOptions) { o.Verify = c.verify })
			m := clustertest.MirrorOf(t, client, "a", nats.WatchOptions{})
			wait.Eventually(t, "ordinary beacons keep arriving", func() bool { return ordinary.Load() >= 5 })
			later := clustertest.MirrorOf(t, client, "b", nats.WatchOptions{})
			clustertest.Put(t, n, "a", "1")
			clustertest.Put(t, n, "b", "1")
			m.Equals("in the first watch", map[string]string{"a": "1"})
			later.Equals("in a later watch", map[string]string{"b": "1"})
			if s := m.Watch.Stats(); s.Losses > 0 {
				t.Errorf("the watch counted losses: %+v", s)
			}
			if lines := log.Lines("to lengthen the period"); (len(lines) > 0) != (c.publisher != "") {
				t.Errorf("the node logged %q; want a warning only if it may not publish", lines)
			}
		})
	}
}

// TestSlowBeaconsStop: if slow beacons no longer arrive, the client returns to ordinary ones.
func TestSlowBeaconsStop(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	withSlowBeacons(&config)
	n := clustertest.StartReady(t, config)
	var lose atomic.Bool
	link := faultnet.NewLossyLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"), func(subject string) bool {
		return lose.Load() && subject == slowBeacons
	})
	conn := clustertest.Connect(t, link.URL(), nats.ClientConn()...)
	m := clustertest.MirrorOf(t, clustertest.ClientOn(t, conn), ">", nats.WatchOptions{})
	wait.Unpaused(t, beaconSlack, func() error {
		lose.Store(false)
		awaitBeacons(t, []*node.Node{n}, conn, slowBeacons)
		stale, losses := m.Told(nats.Stale), m.Watch.Stats().Losses
		lose.Store(true)
		awaitBeacons(t, []*node.Node{n}, conn, ordinaryBeacons, slowBeacons)
		wait.Eventually(t, "the watch notices the missing beacon", func() bool { return m.Watch.Stats().Losses > losses })
		if m.Told(nats.Stale) > stale {
			return errors.New("the watch became stale, although the leader sends beacons")
		}
		return nil
	})
}
