package raftwatch

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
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
		c.waitForWrites()
		c.leader().stop()
	}
	c.waitForWrites()
	stop()
	c.apply("end=1")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	m.equals(c.leader())
}

// TestOldLeader: an isolated leader still believes that it is the leader. Clients get the new
// leader's state, and miss no change.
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
	c.waitForWrites()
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
	wait.Eventually(t, "the snapshot was restored", func() bool { return next.machine.index.restoreCount() > 0 })
	next.takeOver(leader)
	leader.isolate()
	l.complete()
	l.mu.Lock()
	if !l.covered(last) {
		t.Errorf("revision %d is not announced as lost: %v", last, l.resets)
	}
	l.mu.Unlock()
}

// TestNoDuplicatesAfterSnapshot: a follower installs a snapshot and becomes leader, so it lists
// keys without knowing their revisions. A self-healing watch reports none of them again.
func TestNoDuplicatesAfterSnapshot(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	leader, next := c.makeFirstLeader(), c.nodes[1]
	link := faultnet.NewLink(t, broker.Addr().String())
	c.url = link.URL() // only for the client
	c.start()
	c.applyOnAll("a=1", "b=1", "c=1")
	next.isolate()
	c.apply("d=1", leader)
	m := c.mirror()
	m.equals(leader)

	link.Refuse()
	for _, words := range []string{"b=2", "-c", "e=1"} {
		c.apply(words, leader)
	}
	leader.snapshot()
	next.connect()
	wait.Eventually(t, "the snapshot was restored", func() bool { return next.machine.index.restoreCount() > 0 })
	next.takeOver(leader)
	c.apply("f=1", next)
	link.Allow()
	m.equals(next)
	m.mu.Lock()
	defer m.mu.Unlock()
	if got, want := strings.Join(slices.Sorted(slices.Values(m.changes)), " "), "-c a=1 b=1 b=2 c=1 d=1 e=1 f=1"; got != want {
		t.Errorf("the watch reported %q, want %q", got, want)
	}
}

// TestOversizedValue: a value that exceeds max_payload makes a mirror stale with an error that
// names the key. Repeated requests add nothing to the log, and the mirror recovers when the value
// shrinks.
func TestOversizedValue(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.MaxPayload = 64 << 10 })
	c := newCluster(t, 1, broker.ClientURL())
	n := c.makeFirstLeader()
	link := faultnet.NewLink(t, broker.Addr().String())
	c.url = link.URL() // only for the client
	c.start()
	before := c.apply("a=1")
	client := c.client()
	m, err := client.Mirror(c.ctx, "service.>")
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	link.Refuse()
	wait.Eventually(t, "the mirror is stale for another reason", func() bool { return m.Stale() != nil })
	c.apply("huge=" + strings.Repeat("x", 64<<10))
	link.Allow()
	wait.Eventually(t, "the mirror names the key", func() bool {
		why := m.Stale()
		return why != nil && strings.Contains(why.Error(), `"service.huge"`)
	})
	c.apply("a=2")
	read := func(changes *nats.Changes, err error) error {
		if err != nil {
			return err
		}
		for _, err = range changes.All() {
		}
		return err
	}
	const rounds = 10
	last := n.raft.Load().LastIndex()
	for range rounds {
		for _, err := range []error{read(client.List(c.ctx, "service.>")), read(client.Since(c.ctx, ">", before))} {
			if !errors.Is(err, nats.ErrTooLarge) || !strings.Contains(err.Error(), `"service.huge"`) {
				t.Fatalf("a read failed with %v, want an error that names the key", err)
			}
		}
	}
	if grown := n.raft.Load().LastIndex() - last; grown >= rounds/2 { // a request from before the first failure may still append a barrier
		t.Errorf("%d failed reads added %d entries to the log", 2*rounds, grown)
	}
	if err := errors.Join(read(client.List(c.ctx, "service.a")), read(client.Since(c.ctx, ">", n.machine.ring.Revision()))); err != nil {
		t.Errorf("reads without the large value: %v", err)
	}
	if err := m.Wait(c.ctx, c.apply("huge=small")); err != nil {
		t.Fatal(err)
	}
	if a, _ := m.Get("service.a"); string(a) != "2" {
		t.Errorf("the mirror has a=%s after the value has shrunk, want 2", a)
	}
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

// TestSeparateUsers: a node works with the two users whose permissions docs/reference/protocol.md lists, and
// no client can make the user that serves requests publish an event.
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

// TestPublishSurvivesNATSRestart: Publish waits for a NATS server that is not running yet, and
// continues after a restart of the NATS server.
func TestPublishSurvivesNATSRestart(t *testing.T) {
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

// TestPublishLeavesASilentNATSServer: both connections move to the other server, and events arrive
// again.
func TestPublishLeavesASilentNATSServer(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	first, second := faultnet.NewLink(t, broker.Addr().String()), faultnet.NewLink(t, broker.Addr().String())
	c := newCluster(t, 1, broker.ClientURL())
	n := c.nodes[0]
	n.url, n.options.Conn = first.URL()+","+second.URL(), []natsgo.Option{natsgo.DontRandomize()}
	moves := make(chan error, 16)
	n.options.Conn = append(n.options.Conn, natsgo.DisconnectErrHandler(func(_ *natsgo.Conn, err error) { moves <- err }))
	c.start()
	c.apply("a=1")
	m := c.mirror()
	m.equals(n)
	first.Hold(true, true)
	for range 2 { // nats.go takes several times as long, and reports a stale connection
		if err := natstest.Receive(t, c.ctx, "a connection leaves", moves); !errors.Is(err, net.ErrClosed) {
			t.Errorf("a connection ended with %v; want its socket closed for silence", err)
		}
	}
	c.apply("b=1")
	m.equals(n)
}

// TestStopWithoutNATSServer: if everything was published, Publish returns immediately, even without
// a NATS server.
func TestStopWithoutNATSServer(t *testing.T) {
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
	// A subscriber may have the event before the node knows that the NATS server has it.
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

// TestPublishDrainsOnExit: when Publish returns, the NATS servers have everything that was
// committed. A second call in the same term continues the beacon numbering.
func TestPublishDrainsOnExit(t *testing.T) {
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
	c.waitForWrites()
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

// TestRollingRestart: nodes are restarted one at a time, each when all nodes have received a
// beacon. No change is missing, and none is announced as lost.
func TestRollingRestart(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	c.makeFirstLeader()
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	stop := c.load(5)
	for i, n := range c.nodes {
		c.waitForWrites()
		next := c.nodes[(i+1)%3]
		next.takeOver(n)
		n.cancel()
		n.published <- n.awaitPublish()
		n.stop()
		n.changed = next.changed // it takes over only when it has received a beacon
		n.start()
		c.waitForBeacons()
	}
	stop()
	c.apply("end=1")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	m.equals(c.leader())
}

// TestFullClusterRestart: all nodes are restarted from their disks, with snapshots, so no node
// knows what was published. That is announced, and clients get the state again, even if nothing
// more is written.
func TestFullClusterRestart(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 3, broker.ClientURL())
	for _, n := range c.nodes {
		n.onDisk(t.TempDir())
	}
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	stop := c.load(2)
	c.waitForWrites()
	stop()
	last := c.apply("end=1")
	m.equals(c.leader())
	for _, n := range c.nodes {
		n.waitFor(last)
		if err := n.raft.Load().Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
	}
	for _, n := range c.nodes {
		n.stop()
	}
	c.start()
	wait.Eventually(t, "what was before is announced as lost", func() bool {
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.covered(1) && l.covered(last)
	})
	m.equals(c.leader())
	c.mirror().equals(c.leader())
	c.apply("behind=1")
	l.complete()
	m.equals(c.leader())
}

// onDisk makes the node store everything in a directory.
func (n *node) onDisk(dir string) {
	t := n.cluster.t
	t.Helper()
	log := filepath.Join(dir, "log")
	if err := os.Mkdir(log, 0o700); err != nil {
		t.Fatal(err)
	}
	store, err := wal.Open(log)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		n.stop()
		store.Close()
	})
	n.store, n.changed = store, timeouts(longTimeout)
	if n.snapshots, err = raft.NewFileSnapshotStore(dir, 2, io.Discard); err != nil {
		t.Fatal(err)
	}
}

// waitFor waits until the node has applied the entry at index.
func (n *node) waitFor(index uint64) {
	n.cluster.t.Helper()
	wait.Eventually(n.cluster.t, string(n.id)+" has applied an entry", func() bool { return n.machine.index.revision() >= index })
}

// takeOver makes the node leader in place of one of the others.
func (n *node) takeOver(others ...*node) {
	n.cluster.t.Helper()
	wait.Eventually(n.cluster.t, string(n.id)+" leads", func() bool {
		if leader := n.cluster.leading(others); leader != nil {
			leader.raft.Load().LeadershipTransferToServer(n.id, n.address).Error() // repeated until it works
		}
		return n.leads()
	})
}

// TestFollowersTrackProgress: a follower learns the published revision from progress messages, so
// that it republishes little when it becomes leader. It ignores leaders of earlier terms.
func TestFollowersTrackProgress(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 2, broker.ClientURL())
	follower := c.nodes[0] // without the other one it cannot become leader
	follower.start()
	conn := natstest.Dial(t, broker.ClientURL())
	announce := func(term, safe uint64) {
		t.Helper()
		data, err := json.Marshal(protocol.Beacon{Cluster: "services", Term: term, Node: "n2", Seq: 1, Safe: safe})
		if err == nil {
			err = conn.Publish(protocol.Subjects{}.Progress(), data)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	reaches := func(want uint64) {
		t.Helper()
		var got uint64
		wait.Eventually(t, "the follower hears of progress", func() bool {
			announce(5, want)
			at := follower.machine.published.get()
			if at != nil {
				got = *at
			}
			return got >= want
		})
		if got != want {
			t.Errorf("the follower knows revision %d; want %d", got, want)
		}
	}
	reaches(40)
	announce(4, 50)
	reaches(41)
}

// TestReadOnly: writes over NATS are rejected, and reads include everything applied.
func TestReadOnly(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.apply("db=1")
	client := c.client()
	_, err := client.Put(c.ctx, "service.db", []byte("2"))
	if !errors.Is(err, &nats.Error{Code: nats.CodeBadRequest}) || !strings.Contains(err.Error(), "read-only") {
		t.Errorf("a put is answered with %v", err)
	}
	_, err = client.Batch(c.ctx, []nats.Operation{{Key: "service.db", Delete: true}})
	if !errors.Is(err, &nats.Error{Code: nats.CodeBadRequest}) {
		t.Errorf("a batch is answered with %v", err)
	}
	if e, err := client.Get(c.ctx, "service.db"); err != nil || string(e.Value) != "1" {
		t.Errorf("the value is %q, %v", e.Value, err)
	}
	if _, err := client.Get(c.ctx, "service.web"); !errors.Is(err, &nats.Error{Code: nats.CodeNotFound}) {
		t.Errorf("a key that is not there is answered with %v", err)
	}
}

// TestEventsOnly: without State there are events, and requests for the state get an error that says
// why.
func TestEventsOnly(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, 1, broker.ClientURL())
	c.nodes[0].machineOptions = func(o *Options) { o.State = nil }
	c.start()
	c.waitForBeacons()
	l, m := c.listen(), c.mirror()
	raw, err := c.client().Watch(c.ctx, "service.>", nats.WatchOptions{Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Stop()
	c.apply("db=1")
	c.apply("db=2")
	if resets := l.complete(); len(resets) > 0 {
		t.Errorf("events were announced as lost: %v", resets)
	}
	for changes := 0; changes < 2; {
		u, err := raw.Next(c.ctx)
		if err != nil || u.Kind == nats.Lost {
			t.Fatalf("after %d changes a raw watch has %+v, %v", changes, u, err)
		}
		if u.Kind == nats.Changed {
			changes++
		}
	}
	wait.Eventually(t, "a watch of the state ends", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return m.err != nil
	})
	if !strings.Contains(m.err.Error(), "no state to read") {
		t.Errorf("a watch of the state ends with %v", m.err)
	}
}

// TestPublishRejectsBadOptions: Publish returns immediately for invalid options. The error says
// what is wrong, and contains no password.
func TestPublishRejectsBadOptions(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	n, r := c.nodes[0], c.nodes[0].raft.Load().Raft
	c.waitForBeacons() // so the node's own Publish is the first
	var log bytes.Buffer
	m, _ := newMachine(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) })
	good := PublishOptions{Cluster: "services", Node: n.id}
	if err := m.Publish(c.ctx, r, c.url, good); !errors.Is(err, fanout.ErrBadOption) || !strings.Contains(err.Error(), "Machine.FSM") {
		t.Errorf("with a Raft that has the inner state machine, Publish returns %v", err)
	}
	if !strings.Contains(log.String(), "Machine.FSM") {
		t.Errorf("the log does not say why Publish has ended: %s", &log)
	}
	m.FSM()
	for _, test := range []struct {
		name string
		r    *raft.Raft
		url  string
		o    PublishOptions
		want string
	}{
		{"no Raft", nil, c.url, good, "raft.NewRaft"},
		{"no URL", r, " ,", good, "nats://host:4222"},
		{"a malformed URL", r, "nats://user:secret%@host:4222", good, "malformed"},
		{"another scheme", r, "http://user:secret@host:8222", good, "contains http://host:8222"},
		{"a malformed publisher URL", r, c.url, PublishOptions{Cluster: "c", Node: "n1", PublisherURL: "nats://"}, "PublisherURL"},
		{"no cluster", r, c.url, PublishOptions{Node: n.id}, "PublishOptions.Cluster"},
		{"no node", r, c.url, PublishOptions{Cluster: "services"}, "PublishOptions.Node"},
		{"another node", r, c.url, PublishOptions{Cluster: "others", Node: "n9", Subjects: nats.Subjects{Watch: "others", KV: "other"}}, `the LocalID in Raft is "n1"`},
		{"an option", r, c.url, PublishOptions{Cluster: "c", Node: "n1", Conn: []natsgo.Option{natsgo.RootCAs("/nowhere")}}, "/nowhere"},
		{"subjects", r, c.url, PublishOptions{Cluster: "c", Node: "n1", Subjects: nats.Subjects{Watch: "a b"}}, "subject root"},
	} {
		err := m.Publish(c.ctx, test.r, test.url, test.o)
		if err == nil || !strings.Contains(err.Error(), test.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: %v; want it to have %q, and no password", test.name, err, test.want)
		}
	}
	if err := n.machine.Publish(c.ctx, r, c.url, good); !errors.Is(err, fanout.ErrBadOption) || !strings.Contains(err.Error(), "already") {
		t.Errorf("a second Publish returns %v", err)
	}
}

// TestPublishFailsOnRejectedLogin: if the NATS server rejects the login at the start, Publish
// returns an error.
func TestPublishFailsOnRejectedLogin(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t, func(o *server.Options) { o.Username, o.Password = "known", "secret" })
	c := newCluster(t, 1, broker.ClientURL())
	c.start()
	if err := natstest.Receive(t, c.ctx, "Publish ends", c.nodes[0].published); !errors.Is(err, natsgo.ErrAuthorization) {
		t.Errorf("Publish returns %v", err)
	}
	c.nodes[0].published <- nil // for the node's stop, which waits for a result
}

// TestShutdown: Publish returns if Raft is shut down before.
func TestShutdown(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.waitForBeacons()
	if err := c.nodes[0].raft.Load().Shutdown().Error(); err != nil {
		t.Fatal(err)
	}
	if err := natstest.Receive(t, c.ctx, "Publish ends", c.nodes[0].published); !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("Publish returns %v", err)
	}
	c.nodes[0].published <- nil // for the node's stop, which waits for a result
}
