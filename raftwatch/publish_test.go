package raftwatch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestKilledLeaders: leaders are killed while others write. A plain subscriber receives every
// change and no reset, and a self-healing client ends with the state.
func TestKilledLeaders(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 7)
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	stop := c.load(1)
	for range 3 {
		c.waitForWrites(100)
		c.leader().stop()
	}
	c.waitForWrites(100)
	stop()
	c.apply("end=1")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	m.equals(c.leader())
}

// TestOldLeader: a leader that was isolated still believes that it leads. Clients get the state of
// the new leader, and miss no change.
func TestOldLeader(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	old, others := c.nodes[0], c.nodes[1:]
	old.changed = timeouts(time.Minute)
	c.start()
	c.waitForBeacons()
	old.takeOver(others...)
	l, m := c.listen(), c.mirror()
	c.apply("before=1", old)
	m.equals(old)

	old.isolate()
	stop := c.load(3, others...)
	c.waitForWrites(100)
	stop()
	c.apply("end=1", others...)
	m.equals(c.leader(others...))
	c.mirror().equals(c.leader(others...))
	reads := 0
	for client := c.client(); !t.Failed() && reads < 100; reads++ { // both leaders receive the requests
		if e, err := client.Get(c.ctx, "service.end"); err != nil || string(e.Value) != "1" {
			t.Errorf("read %d has %q, %v", reads, e.Value, err)
		}
	}
	if !old.leads() {
		t.Error("the old leader has noticed its end, so this test shows nothing")
	}
	l.complete()

	old.connect()
	old.waitFor(c.apply("healed=1", others...))
	l.complete()
	m.equals(old)
}

// TestUnpublishedInASnapshot: a new leader has changes only from a snapshot, and the last leader
// had not published them. They are announced as lost, even if nothing more is written.
func TestUnpublishedInASnapshot(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	leader, next := c.makeFirstLeader(), c.nodes[1]
	link := faultnet.NewLink(t, broker.Addr().String())
	leader.url = link.URL()
	c.start()
	c.waitForBeacons()
	l := c.listen()

	next.isolate()
	var last uint64
	for _, words := range []string{"a=1", "b=1", "c=1", "-b"} {
		last = c.apply(words, leader)
	}
	wait.Eventually(t, "the next leader knows how far events were published", func() bool { return *next.machine.published.get() >= last })
	link.Refuse()
	for _, words := range []string{"d=1", "a=2"} {
		last = c.apply(words, leader)
	}
	if err := leader.raft.Load().Snapshot().Error(); err != nil {
		t.Fatal(err)
	}
	next.connect()
	wait.Eventually(t, "the snapshot was restored", func() bool { return next.machine.index.restored() > 0 })
	next.takeOver(leader)
	leader.isolate()
	l.complete()
	l.mu.Lock()
	if !l.covered(last) {
		t.Errorf("revision %d is not announced as lost: %v", last, l.resets)
	}
	l.mu.Unlock()
}

// TestOperatorRestores: after an operator has restored a snapshot, all subscribers are notified,
// and clients have the restored state.
func TestOperatorRestores(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	leader := c.makeFirstLeader()
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	c.apply("a=1 b=1")
	r := leader.raft.Load()
	backup := r.Snapshot()
	if err := backup.Error(); err != nil {
		t.Fatal(err)
	}
	last := c.apply("a=2 c=2")
	m.equals(leader)
	meta, data, err := backup.Open()
	if err != nil {
		t.Fatal(err)
	}
	defer data.Close()
	if err := r.Restore(meta, data, 0); err != nil {
		t.Fatal(err)
	}
	if state := leader.services.state(); state["a"] != "1" || state["c"] != "" {
		t.Fatalf("the restored state is %v", state)
	}
	m.equals(leader)
	wait.Eventually(t, "a reset has come", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.covered(last + 1)
	})
	c.apply("b=3")
	l.complete()
	m.equals(leader)
}

// TestSeparateUsers: with the permissions in docs/protocol.md for two users of a node everything
// works. No client can make the user that answers requests publish an event.
func TestSeparateUsers(t *testing.T) {
	t.Parallel()
	events, requests := []string{"watch.>", "_watch.>"}, []string{"kv.>"}
	broker, _ := natstest.StartBroker(t, func(o *server.Options) {
		user := func(name string, publish, subscribe server.SubjectPermission) *server.User {
			return &server.User{Username: name, Password: name, Permissions: &server.Permissions{Publish: &publish, Subscribe: &subscribe}}
		}
		o.Users = []*server.User{
			user("publisher", server.SubjectPermission{Allow: events}, server.SubjectPermission{Deny: []string{">"}}),
			user("service", server.SubjectPermission{Deny: append(events, requests...)}, server.SubjectPermission{Allow: []string{"_watch.>", "kv.>", "$SRV.>"}}),
			user("client", server.SubjectPermission{Deny: events}, server.SubjectPermission{Deny: requests}),
		}
		o.NoAuthUser = "client"
	})
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	n.options = PublishOptions{
		Conn:          []natsgo.Option{natsgo.UserInfo("service", "service")},
		PublisherURL:  broker.ClientURL(),
		PublisherConn: []natsgo.Option{natsgo.UserInfo("publisher", "publisher")},
	}
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	c.apply("db=1")
	m.equals(n)

	asker := natstest.Dial(t, c.url)
	if err := asker.PublishRequest("kv.get.service.db", "watch.service.forged", nil); err != nil {
		t.Fatal(err)
	}
	if _, err := c.client().Get(c.ctx, "service.db"); err != nil { // its answer comes after the messages before it
		t.Fatal(err)
	}
	c.apply("web=1")
	l.complete() // fails for a message that is not an event
}

// TestBrokerComesAndGoes: Publish waits for a broker that is not running yet, and continues after a
// restart of the broker.
func TestBrokerComesAndGoes(t *testing.T) {
	t.Parallel()
	port := freeport.Port(t)
	url := fmt.Sprintf("nats://127.0.0.1:%d", port)
	start := func() (stop func()) {
		_, stop = natstest.StartBroker(t, func(o *server.Options) { o.Port = port })
		return stop
	}
	c := newCluster(t, 2, url)
	c.nodes[1].url = faultnet.NewLink(t, url[len("nats://"):]).URL() // where connections are accepted, and end
	c.start()
	c.apply("a=1")
	stop := start()
	m := c.mirror()
	m.equals(c.leader())
	stop()
	c.apply("b=1")
	start()
	c.apply("c=1")
	m.equals(c.leader())
	c.waitForBeacons()
}

// TestStopWithoutBroker: if everything was published, Publish ends at once although there is no broker.
func TestStopWithoutBroker(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	link := faultnet.NewLink(t, broker.Addr().String())
	n.url = link.URL()
	log := new(natstest.LogBuffer)
	n.machineOptions = func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) }
	c.start()
	last := c.apply("a=1")
	// A subscriber may have the event before the node knows that the broker has it.
	wait.Eventually(t, "the broker has confirmed the change", func() bool {
		published := n.machine.published.get()
		return published != nil && *published >= last
	})
	link.Refuse()
	n.cancel()
	if err := natstest.Receive(t, c.ctx, "Publish ends", n.published); !errors.Is(err, context.Canceled) {
		t.Errorf("Publish returns %v", err)
	}
	if strings.Contains(log.String(), "stopped before everything was published") {
		t.Errorf("Publish waited until DrainTime had passed:\n%s", log)
	}
	n.published <- nil // for the node's stop, which waits for a result
}

// TestPublishEnds: when Publish has returned, the brokers have everything that was committed. If it
// is called again in the same term, it continues the numbers of the beacons.
func TestPublishEnds(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	link := faultnet.NewLink(t, broker.Addr().String())
	n.url = link.URL()
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	link.Refuse()
	stop := c.load(4)
	c.waitForWrites(100)
	stop()
	n.cancel()
	link.Allow()
	if err := natstest.Receive(t, c.ctx, "Publish ends", n.published); !errors.Is(err, context.Canceled) {
		t.Errorf("Publish returns %v", err)
	}
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	c.apply("between=1")
	n.publish()
	c.apply("again=1")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	m.equals(n)
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, b := range l.beacons[1:] {
		if before := l.beacons[i]; b.Term == before.Term && b.Seq <= before.Seq {
			t.Errorf("beacon %d of term %d follows %d", b.Seq, b.Term, before.Seq)
		}
	}
}

// TestWritesBeforePublish: what a new cluster has written before the call of Publish is published.
func TestWritesBeforePublish(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	n.startRaft()
	n.published = make(chan error, 1)
	l := c.listen()
	c.apply("a=1")
	c.apply("b=1")
	n.publish()
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
}

// TestSnapshotRestoredAgain: Raft has restored old snapshots, so the ring is ahead of the log. The
// leader waits until the log has caught up, and then publishes changes as usual.
func TestSnapshotRestoredAgain(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	n.again = 20
	c.start()
	c.waitForBeacons()
	l := c.listen()
	index := c.apply("a=1")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	if index <= 20 {
		t.Errorf("the change is at %d, where the ring has been", index)
	}
}
