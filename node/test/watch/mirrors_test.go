package watch_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/node/internal/clustertest"
)

// TestMirrorsShowWholeRevisions: while batches are written and the leader dies, no reader of a
// mirror ever sees part of a batch, whether or not the pattern matches all of it. In the end each
// mirror equals the store. This holds for mirrors over NATS and in-process.
func TestMirrorsShowWholeRevisions(t *testing.T) {
	t.Parallel()
	nodes := clustertest.StartCluster(t, 3)
	var urls []string
	for _, n := range nodes {
		urls = append(urls, n.NATSURL())
	}
	writer := clustertest.ClientOn(t, clustertest.Connect(t, strings.Join(urls, ","), nats.ClientConn()...))
	leader := clustertest.AwaitLeader(t, nodes)
	var mirrors []*fanout.Mirror
	for i, n := range nodes {
		sources := []fanout.Source{clustertest.ClientOn(t, clustertest.Connect(t, strings.Join(append(urls[i:], urls[:i]...), ","), append(nats.ClientConn(), natsgo.DontRandomize())...))}
		if n != leader {
			sources = append(sources, n)
		}
		for _, s := range sources {
			m, err := s.Mirror(wait.Bounded(t), "app.>")
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(m.Close)
			mirrors = append(mirrors, m)
		}
	}

	var over atomic.Bool
	var looks atomic.Int64
	var readers sync.WaitGroup
	for i, m := range mirrors {
		readers.Go(func() {
			tick := time.NewTicker(50 * time.Microsecond)
			defer tick.Stop()
			for ; !over.Load(); <-tick.C {
				s := m.State()
				a, _ := s.Get("app.a")
				b, _ := s.Get("app.b")
				looks.Add(1)
				if string(a) != string(b) {
					t.Errorf("mirror %d has the values %s and %s at revision %d, want them equal", i, a, b, s.Revision())
					return
				}
			}
		})
	}
	const batches = 300
	var last string
	for i := range batches {
		last = fmt.Sprint(i)
		operations := []nats.Operation{{Key: "app.a", Value: []byte(last)}, {Key: "other", Value: []byte(last)}, {Key: "app.b", Value: []byte(last)}}
		if i%2 == 0 {
			operations = append(operations[:1], operations[2:]...)
		}
		if _, err := writer.Batch(wait.Bounded(t), operations); err != nil {
			t.Fatal(err)
		}
		if i == batches/2 {
			go leader.Close()
		}
	}
	for i, m := range mirrors {
		wait.Eventually(t, fmt.Sprintf("mirror %d has the last batch", i), func() bool {
			v, _ := m.Get("app.b")
			return string(v) == last
		})
	}
	over.Store(true)
	readers.Wait()
	t.Logf("checked %d states of %d mirrors", looks.Load(), len(mirrors))
}

// TestMirrorIsCurrentSoon: a change reaches the mirror without a later write or a verification,
// even a batch of which the pattern matches only a part.
func TestMirrorIsCurrentSoon(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	c := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...), func(o *nats.ClientOptions) { o.Verify = time.Hour })
	m, err := c.Mirror(wait.Bounded(t), "app.*")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
batches:
	for i := range 20 {
		want := fmt.Sprint(i)
		revision, err := c.Batch(wait.Bounded(t), []nats.Operation{{Key: "app.a", Value: []byte(want)}, {Key: "other"}})
		if err != nil {
			t.Fatal(err)
		}
		for changes := range m.Changes(wait.Bounded(t)) {
			// The mirror may already be ahead of what the loop has received.
			if len(changes) == 1 && string(changes[0].Value) == want {
				if s := m.State(); s.Revision() < revision || string(s.Entry("app.a").Value) != want {
					t.Errorf("the state is at revision %d with %v; want %d with %q", s.Revision(), s.Entry("app.a"), revision, want)
				}
				continue batches
			}
		}
		t.Fatalf("the mirror did not deliver %q", want)
	}
}

// TestMirrorReportsStaleness: without its node, a mirror keeps its keys and reports that they may
// be stale. When the node returns, the mirror is current again, and drops the keys that were
// deleted in the meantime.
func TestMirrorReportsStaleness(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.Single(t))
	clustertest.Put(t, n, "app.a", "1")
	clustertest.Put(t, n, "app.b", "1")
	k := faultnet.NewLink(t, strings.TrimPrefix(n.NATSURL(), "nats://"))
	m, err := clustertest.ClientOn(t, clustertest.LinkConn(t, k)).Mirror(wait.Bounded(t), "app.*")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	if m.Stale() != nil || m.State().Len() != 2 {
		t.Fatalf("a new mirror has %d keys and Stale = %v; want 2 and nil", m.State().Len(), m.Stale())
	}
	k.Refuse()
	k.Cut()
	wait.Eventually(t, "the mirror reports that it is stale", func() bool { return m.Stale() != nil })
	if m.State().Len() != 2 {
		t.Error("a stale mirror has lost keys")
	}
	if _, err := n.Delete(wait.Bounded(t), "app.a"); err != nil {
		t.Fatal(err)
	}
	k.Allow()
	wait.Eventually(t, "the mirror is current", func() bool { return m.Stale() == nil })
	if _, ok := m.Get("app.a"); ok || m.State().Len() != 1 {
		t.Errorf("a key deleted during the outage is still in the mirror, which has %d keys", m.State().Len())
	}
	k.Refuse()
	k.Cut()
	if _, err := n.Delete(wait.Bounded(t), "app.b"); err != nil {
		t.Fatal(err)
	}
	k.Allow()
	wait.Eventually(t, "the last key is gone", func() bool { return m.State().Len() == 0 && m.Stale() == nil })
}

// TestMirrorOfAnotherCluster: if a node returns with another data directory and no keys, a mirror
// keeps its keys and reports that. It shows none of the new cluster's keys until that has as many as
// it lacks, and then only those.
func TestMirrorOfAnotherCluster(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	config.NATS = freeport.Address(t)
	n := clustertest.StartReady(t, config)
	for i := range 10 {
		clustertest.Put(t, n, fmt.Sprint("app.a", i%2), "1")
	}
	m, err := clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...)).Mirror(wait.Bounded(t), "app.*")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	beacons, err := clustertest.Connect(t, n.NATSURL()).SubscribeSync(clustertest.ConfigOf(n).Subjects.Beacon())
	for range 3 { // after each one, the mirror checks which cluster its keys came from
		if err == nil {
			_, err = beacons.NextMsgWithContext(wait.Bounded(t))
		}
	}
	if err == nil {
		err = n.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	n = clustertest.StartReady(t, config)
	wait.Eventually(t, "the mirror notices the other cluster", func() bool {
		return m.Stale() != nil && strings.Contains(m.Stale().Error(), "another cluster")
	})
	if v, _ := m.Get("app.a1"); string(v) != "1" {
		t.Errorf("the value changed to %q, want still 1", v)
	}
	next, stop := iter.Pull(m.Changes(wait.Bounded(t)))
	defer stop()
	next()
	clustertest.Put(t, n, "app.b", "2")
	if err := m.Wait(wait.Bounded(t), clustertest.Put(t, n, "app.c", "3")); err != nil { // a revision that the first cluster has passed long before
		t.Fatal(err)
	}
	if changes, _ := next(); len(changes) != 4 || m.State().Len() != 2 || m.State().ClusterID() != n.ClusterID() {
		t.Errorf("the mirror has %d keys after the changes %v; want one step from the two old keys to the two new ones", m.State().Len(), changes)
	}
	wait.Eventually(t, "the mirror is current", func() bool { return m.Stale() == nil })
	for _, key := range []string{"app.b", "app.c"} {
		if _, err := n.Delete(wait.Bounded(t), key); err != nil {
			t.Fatal(err)
		}
	}
	wait.Eventually(t, "the keys are deleted", func() bool { return m.State().Len() == 0 })
}

// TestMirrorOfAPrefixWarnsOnce: both ways to open a mirror give the same advice, and only for a
// missing key with keys under it.
func TestMirrorOfAPrefixWarnsOnce(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	for _, key := range []string{"app.a", "db", "db.a"} {
		clustertest.Put(t, n, key, "1")
	}
	type closer interface{ Close() }
	for name, open := range map[string]func(*nats.Client, string) (closer, error){
		"Client.Mirror": func(c *nats.Client, pattern string) (closer, error) { return c.Mirror(wait.Bounded(t), pattern) },
		"OpenMirror": func(c *nats.Client, pattern string) (closer, error) {
			return nats.OpenMirror(wait.Bounded(t), c, pattern, nil, nats.MirrorOptions{})
		},
	} {
		wait.Unpaused(t, time.Second, func() error { // the limit of the check
			a := newApp(t)
			client := a.dial(n.NATSURL())
			for _, pattern := range []string{"db", "missing", "app", "app/"} {
				m, err := open(client, pattern)
				if err != nil {
					t.Fatal(err)
				}
				m.Close()
			}
			if got := a.log.Lines("no key"); len(got) != 2 || !strings.Contains(got[0], "app.>") || !strings.Contains(got[1], "only dots") {
				return fmt.Errorf("%s logged %q, want one warning about app and one about app/", name, got)
			}
			return nil
		})
	}
}

// TestMirrorLeavesWrongNode: a client is connected to a node that was started with the wrong data
// directory, and finds one that has its keys.
func TestMirrorLeavesWrongNode(t *testing.T) {
	t.Parallel()
	right, wrong := clustertest.Single(t), clustertest.SingleInMemory(t)
	right.NATS, wrong.NATS = freeport.Address(t), freeport.Address(t)
	n := clustertest.StartReady(t, right)
	clustertest.Put(t, n, "app.a", "1")
	stays := freeport.Address(t) // the address that the right node has later
	conn := clustertest.Connect(t, "nats://"+right.NATS+",nats://"+wrong.NATS+",nats://"+stays, append(nats.ClientConn(), natsgo.DontRandomize())...)
	m, err := clustertest.ClientOn(t, conn).Mirror(wait.Bounded(t), "app.*")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(m.Close)
	clustertest.Stop(t, n)
	clustertest.StartReady(t, wrong)
	wait.Eventually(t, "the mirror notices the other cluster", func() bool {
		return m.Stale() != nil && strings.Contains(m.Stale().Error(), "another cluster")
	})
	right.NATS = stays
	clustertest.Put(t, clustertest.StartReady(t, right), "app.a", "2")
	wait.Eventually(t, "the mirror has the right node's keys", func() bool {
		v, _ := m.Get("app.a")
		return string(v) == "2" && m.Stale() == nil
	})
}

// TestMirrorWaitsForRejectedWrites: a mirror reaches the revision of a write that changed nothing,
// in-process and over NATS.
func TestMirrorWaitsForRejectedWrites(t *testing.T) {
	t.Parallel()
	n := clustertest.StartReady(t, clustertest.SingleInMemory(t))
	clustertest.Put(t, n, "app.a", "1")
	for name, source := range map[string]fanout.Source{"node": n, "client": clustertest.ClientOn(t, clustertest.Connect(t, n.NATSURL(), nats.ClientConn()...))} {
		m, err := source.Mirror(wait.Bounded(t), "app.>")
		if err != nil {
			t.Fatal(err)
		}
		if _, err := n.CompareAndSet(wait.Bounded(t), "app.a", 0, nil); !errors.Is(err, fsm.ErrConflict) {
			t.Fatal(err)
		}
		if err := m.Wait(wait.Bounded(t), n.Revision()); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		m.Close()
	}
}

// TestMirrorWaitsForNodeToStart: a mirror that is requested before any node runs waits for one, for
// longer than the request timeout. If its context ends, the error says what is missing.
func TestMirrorWaitsForNodeToStart(t *testing.T) {
	t.Parallel()
	config := clustertest.SingleInMemory(t)
	config.NATS = freeport.Address(t)
	const timeout = 250 * time.Millisecond
	// A dial that is in progress at the deadline would be reported as a blocked connection instead.
	paused, resumeDials := context.WithCancel(t.Context())
	defer resumeDials()
	delay := natsgo.CustomReconnectDelay(func(int) time.Duration { <-paused.Done(); return timeout })
	conn := clustertest.Connect(t, "nats://"+config.NATS, append(nats.ClientConn(), natsgo.RetryOnFailedConnect(true), delay)...)
	c, err := nats.NewClient(nats.ClientOptions{Conn: conn, Timeout: timeout})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	soon, cancel := context.WithTimeout(t.Context(), 4*timeout)
	defer cancel()
	if _, err := c.Mirror(soon, ">"); !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "not connected to a NATS server") {
		t.Errorf("Mirror without a node = %v, want a timeout that mentions the missing connection", err)
	}
	resumeDials()
	var starting sync.WaitGroup
	starting.Go(func() {
		<-time.After(2 * timeout)
		clustertest.Put(t, clustertest.StartReady(t, config), "a", "1")
	})
	m, err := c.Mirror(wait.Bounded(t), ">")
	starting.Wait()
	if err != nil {
		t.Fatal(err)
	}
	wait.Eventually(t, "the mirror has the key and is current", func() bool { _, ok := m.Get("a"); return ok && m.Stale() == nil })
}
