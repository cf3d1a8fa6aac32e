package raftwatch

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	natsgo "github.com/nats-io/nats.go"
	"go.uber.org/goleak"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/testing/longtest"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/nats"
)

// TestMain fails if a test leaks a goroutine, except for those that wait for Raft after its
// shutdown; see barrier.
func TestMain(m *testing.M) {
	longtest.SetParallel(4)
	goleak.VerifyTestMain(m, goleak.IgnoreAnyFunction("github.com/hashicorp/raft.(*logFuture).Error"), goleak.IgnoreAnyFunction("github.com/hashicorp/raft.(*deferError).Error"))
}

// services is a state machine without watches, a registry of services. An entry consists of words:
// "db=10.0.0.1 -web" registers db and removes web.
type services struct {
	mu        sync.Mutex
	addresses map[string]string
	applied   func(l *raft.Log, words []string) // called for each entry; may be nil
}

func newServices() *services { return &services{addresses: make(map[string]string)} }

// Apply returns the words that have changed something.
func (s *services) Apply(l *raft.Log) any {
	s.mu.Lock()
	defer s.mu.Unlock()
	var changed []string
	for _, word := range strings.Fields(string(l.Data)) {
		name, address, register := strings.Cut(word, "=")
		before, known := s.addresses[strings.TrimPrefix(name, "-")]
		switch {
		case register && (!known || before != address):
			s.addresses[name] = address
		case !register && known:
			delete(s.addresses, name[1:])
		default:
			continue
		}
		changed = append(changed, word)
	}
	if s.applied != nil {
		s.applied(l, changed)
	}
	return changed
}

func (s *services) state() map[string]string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.addresses)
}

func (s *services) Snapshot() (raft.FSMSnapshot, error) { return snapshot(s.state()), nil }

func (s *services) Restore(r io.ReadCloser) error {
	var addresses map[string]string
	if err := json.NewDecoder(r).Decode(&addresses); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.addresses = addresses
	return nil
}

type snapshot map[string]string

func (s snapshot) Persist(sink raft.SnapshotSink) error {
	if err := json.NewEncoder(sink).Encode(s); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

func (snapshot) Release() {}

// All is the function for Options.State.
func (s *services) All() iter.Seq2[string, []byte] {
	return func(yield func(string, []byte) bool) {
		for name, address := range s.state() {
			if !yield("service."+name, []byte(address)) {
				return
			}
		}
	}
}

// changesOf is the function for Options.Changes.
func changesOf(_ *raft.Log, result any) (changes []fsm.Change) {
	for _, word := range result.([]string) {
		if name, address, register := strings.Cut(word, "="); register {
			changes = append(changes, fsm.Change{Op: fanout.Put, Key: "service." + name, Value: []byte(address)})
		} else {
			changes = append(changes, fsm.Change{Op: fanout.Delete, Key: "service." + name[1:]})
		}
	}
	return changes
}

// cluster is a service registry under Raft, with in-memory transports.
type cluster struct {
	t       *testing.T
	ctx     context.Context
	url     string // of the NATS servers
	members raft.Configuration
	nodes   []*node
	history *history
}

// node is a node of the cluster.
type node struct {
	cluster *cluster
	id      raft.ServerID
	address raft.ServerAddress
	url     string // of the NATS server; nodes may use different ones
	changed func(*raft.Config)
	options PublishOptions // Cluster and Node are set by start

	machineOptions func(*Options)
	again          int // number of times that the snapshot is restored before Raft starts

	// The stores remain when the node is restarted.
	store interface {
		raft.LogStore
		raft.StableStore
	}
	snapshots raft.SnapshotStore

	services  *services
	machine   *Machine
	raft      atomic.Pointer[running] // nil while the node is stopped
	transport *raft.InmemTransport
	cancel    context.CancelFunc
	published chan error // results of Publish
}

// running is the Raft instance of a node between start and stop.
type running struct {
	*raft.Raft
	down chan struct{} // closed when it stops
}

// newCluster returns a cluster whose nodes are not started.
func newCluster(t *testing.T, size int, url string) *cluster {
	t.Helper()
	c := &cluster{t: t, ctx: natstest.Context(t), url: url, history: &history{}}
	for i := range size {
		id := fmt.Sprint("n", i+1)
		n := &node{
			cluster:        c,
			id:             raft.ServerID(id),
			address:        raft.ServerAddress(id),
			url:            url,
			changed:        func(*raft.Config) {},
			machineOptions: func(*Options) {},
		}
		// Raft's in-memory store hands out a snapshot that is still being written.
		snapshots, err := raft.NewFileSnapshotStore(t.TempDir(), 1, io.Discard)
		if err != nil {
			t.Fatal(err)
		}
		n.store, n.snapshots = raft.NewInmemStore(), snapshots
		c.nodes = append(c.nodes, n)
		c.members.Servers = append(c.members.Servers, raft.Server{ID: n.id, Address: n.address})
	}
	t.Cleanup(func() {
		for _, n := range c.nodes {
			n.stop()
		}
	})
	return c
}

// timeouts sets Raft's heartbeat timeout, election timeout and leader lease.
func timeouts(d time.Duration) func(*raft.Config) {
	return func(conf *raft.Config) {
		conf.HeartbeatTimeout, conf.ElectionTimeout, conf.LeaderLeaseTimeout = d, d, d
	}
}

// makeFirstLeader makes the first node the leader. It stays leader until it is isolated or
// transfers the leadership, even on a busy host.
func (c *cluster) makeFirstLeader() (leader *node) {
	for _, n := range c.nodes {
		n.changed = timeouts(time.Minute)
	}
	c.nodes[0].changed = timeouts(longTimeout)
	return c.nodes[0]
}

// longTimeout outlasts the pauses of a busy host and its disk.
const longTimeout = 5 * time.Second

// startCluster returns a running cluster with its own NATS server.
func startCluster(t *testing.T, size int) *cluster {
	t.Helper()
	broker, _ := natstest.StartBroker(t)
	c := newCluster(t, size, broker.ClientURL())
	c.start()
	return c
}

// start starts all nodes, and makes the first one stand for election without waiting for its
// timeout.
func (c *cluster) start() {
	c.t.Helper()
	for _, n := range c.nodes {
		n.start()
	}
	first := c.nodes[0]
	_, transport := raft.NewInmemTransport("")
	transport.Connect(first.address, first.transport)
	request := &raft.TimeoutNowRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}}
	if err := transport.TimeoutNow(first.id, first.address, request, new(raft.TimeoutNowResponse)); err != nil {
		c.t.Logf("the first election waits for a timeout: %v", err)
	}
}

func (n *node) config() *raft.Config {
	conf := raft.DefaultConfig()
	conf.LocalID = n.id
	timeouts(time.Second)(conf)
	conf.CommitTimeout = 5 * time.Millisecond
	conf.TrailingLogs = 2
	conf.SnapshotThreshold = 1 << 30 // snapshots are taken only by the tests
	conf.Logger = hclog.New(&hclog.LoggerOptions{Output: io.Discard})
	n.changed(conf)
	return conf
}

// start starts the node with its stores.
func (n *node) start() {
	t := n.cluster.t
	t.Helper()
	n.startRaft()
	n.published = make(chan error, 1)
	n.publish()
}

func (n *node) publish() {
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel = cancel
	n.options.Cluster, n.options.Node = "services", n.id
	go func(m *Machine, r *raft.Raft, published chan error) {
		published <- m.Publish(ctx, r, n.url, n.options)
	}(n.machine, n.raft.Load().Raft, n.published)
}

// awaitPublish returns the result of Publish.
func (n *node) awaitPublish() error {
	n.cluster.t.Helper()
	return wait.Within(n.cluster.t, "Publish", func() error { return <-n.published })
}

func (n *node) startRaft() {
	t := n.cluster.t
	t.Helper()
	n.services = newServices()
	n.services.applied = n.cluster.history.add
	var err error
	log := slog.New(slog.NewTextHandler(t.Output(), nil)).With("node", n.id)
	o := Options{Changes: changesOf, State: n.services.All, Logger: log}
	n.machineOptions(&o)
	if n.machine, err = New(n.services, o); err != nil {
		t.Fatal(err)
	}
	for range n.again {
		restore(t, n.machine, "{}")
	}
	_, n.transport = raft.NewInmemTransport(n.address)
	n.connect()
	conf := n.config()
	if err := raft.BootstrapCluster(conf, n.store, n.store, n.snapshots, n.transport,
		n.cluster.members); err != nil && err != raft.ErrCantBootstrap {
		t.Fatal(err)
	}
	r, err := raft.NewRaft(conf, n.machine.FSM(), n.store, n.store, n.snapshots, n.transport)
	if err != nil {
		t.Fatal(err)
	}
	n.raft.Store(&running{r, make(chan struct{})})
}

// connect connects the node's Raft transport with the others.
func (n *node) connect() {
	for _, other := range n.cluster.nodes {
		if other != n && other.transport != nil {
			n.transport.Connect(other.address, other.transport)
			other.transport.Connect(n.address, n.transport)
		}
	}
}

// isolate disconnects the node's Raft transport from the others.
func (n *node) isolate() {
	for _, other := range n.cluster.nodes {
		if other != n && other.transport != nil {
			n.transport.Disconnect(other.address)
			other.transport.Disconnect(n.address)
		}
	}
}

// stop stops the node like a crash: Raft first, so that nothing is published afterwards.
func (n *node) stop() {
	r := n.raft.Swap(nil)
	if r == nil {
		return
	}
	t := n.cluster.t
	t.Helper()
	n.isolate()
	if err := r.Shutdown().Error(); err != nil {
		t.Error(err)
	}
	close(r.down)
	if n.cancel != nil {
		n.cancel()
		n.awaitPublish()
	}
	n.machine.Close()
	n.transport.Close()
	n.transport, n.cancel = nil, nil
}

// snapshot makes the node take a snapshot and compact its log.
func (n *node) snapshot() {
	n.cluster.t.Helper()
	if err := n.raft.Load().Snapshot().Error(); err != nil {
		n.cluster.t.Fatal(err)
	}
}

// leads reports whether the node believes that it is the leader.
func (n *node) leads() bool {
	r := n.raft.Load()
	return r != nil && r.State() == raft.Leader
}

// leader waits for a leader among the given nodes, by default all.
func (c *cluster) leader(among ...*node) (leader *node) {
	c.t.Helper()
	wait.Eventually(c.t, "a node leads", func() bool {
		leader = c.leading(among)
		return leader != nil
	})
	return leader
}

// leading returns the current leader, or nil.
func (c *cluster) leading(among []*node) *node {
	if len(among) == 0 {
		among = c.nodes
	}
	if i := slices.IndexFunc(among, (*node).leads); i >= 0 {
		return among[i]
	}
	return nil
}

// apply applies an entry at the leader among the given nodes, and returns its index.
func (c *cluster) apply(words string, among ...*node) (index uint64) {
	c.t.Helper()
	wait.Eventually(c.t, "an entry is applied", func() (ok bool) {
		index, ok = c.propose(words, among)
		return ok
	})
	return index
}

// applyOnAll applies entries, and waits until all nodes have applied them. It returns the index of
// the last one.
func (c *cluster) applyOnAll(entries ...string) (last uint64) {
	c.t.Helper()
	for _, words := range entries {
		last = c.apply(words)
	}
	for _, n := range c.nodes {
		n.waitFor(last)
	}
	return last
}

func (c *cluster) propose(words string, among []*node) (index uint64, ok bool) {
	leader := c.leading(among)
	if leader == nil {
		return 0, false
	}
	r := leader.raft.Load()
	if r == nil {
		return 0, false
	}
	applied, done := r.Apply([]byte(words), 0), make(chan error, 1)
	go func() { done <- applied.Error() }()
	select {
	case err := <-done:
		return applied.Index(), err == nil
	case <-r.down: // Raft may not answer after a shutdown
		return 0, false
	}
}

// load writes random services until stop is called, which waits for the writes in flight.
func (c *cluster) load(seed uint64, among ...*node) (stop func()) {
	c.t.Helper()
	ctx, cancel := context.WithCancel(c.ctx)
	var writers sync.WaitGroup
	for w := range 2 {
		writers.Go(func() {
			random := rand.New(rand.NewPCG(seed, uint64(w)))
			tick := time.NewTicker(4 * time.Millisecond)
			defer tick.Stop()
			for ctx.Err() == nil {
				words := fmt.Sprintf("s%d=%d", random.IntN(50), random.IntN(1000))
				switch random.IntN(8) {
				case 0:
					words = fmt.Sprintf("-s%d", random.IntN(50))
				case 1:
					words += fmt.Sprintf(" t%d=%d", random.IntN(50), random.IntN(1000))
				}
				c.propose(words, among)
				<-tick.C
			}
		})
	}
	stop = sync.OnceFunc(func() { cancel(); writers.Wait() })
	c.t.Cleanup(stop)
	return stop
}

// waitForWrites waits until 100 more entries have changed something.
func (c *cluster) waitForWrites() {
	c.t.Helper()
	before := c.history.len()
	wait.Eventually(c.t, "more entries are applied", func() bool { return c.history.len() >= before+100 })
}

// waitForBeacons waits until every running node knows how far events were published.
func (c *cluster) waitForBeacons() {
	c.t.Helper()
	wait.Eventually(c.t, "every node has received a beacon", func() bool {
		return !slices.ContainsFunc(c.nodes, func(n *node) bool { return n.raft.Load() != nil && n.machine.published.get() == nil })
	})
}

// history holds the committed changes, as reported by the state machines.
type history struct {
	mu      sync.Mutex
	changes map[uint64][]string // changes by revision, in the words of the entries
}

func (h *history) add(l *raft.Log, words []string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.changes == nil {
		h.changes = make(map[uint64][]string)
	}
	if len(words) > 0 {
		h.changes[l.Index] = words
	}
}

func (h *history) len() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.changes)
}

func (h *history) all() map[uint64][]string {
	h.mu.Lock()
	defer h.mu.Unlock()
	return maps.Clone(h.changes)
}

// wordOf returns the word that an entry would have for the event.
func wordOf(e *fanout.Event) string {
	name := e.Key[len("service."):]
	if e.Op == fanout.Put {
		return name + "=" + string(e.Value)
	}
	return "-" + name
}

// listener is a plain subscriber to events, resets and beacons.
type listener struct {
	cluster  *cluster
	subjects protocol.Subjects

	mu      sync.Mutex
	events  map[uint64][]string // words by revision, without repeats
	last    map[string]uint64   // last revision of each key
	resets  []protocol.Range
	beacons []protocol.Beacon
}

func (c *cluster) listen() *listener {
	c.t.Helper()
	l := &listener{cluster: c, events: make(map[uint64][]string), last: make(map[string]uint64)}
	conn := natstest.Dial(c.t, c.url)
	for subject, receive := range map[string]natsgo.MsgHandler{
		l.subjects.Events(">"): l.event,
		l.subjects.Reset():     l.reset,
		l.subjects.Beacon():    l.beacon,
	} {
		if _, err := conn.Subscribe(subject, receive); err != nil {
			c.t.Fatal(err)
		}
	}
	natstest.Flush(c.t, c.ctx, conn)
	return l
}

func (l *listener) event(m *natsgo.Msg) {
	e, err := l.subjects.DecodeEvent(m)
	if err != nil {
		l.cluster.t.Error(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if e.Revision > l.last[e.Key] {
		l.last[e.Key] = e.Revision
		l.events[e.Revision] = append(l.events[e.Revision], wordOf(e))
	}
}

func (l *listener) reset(m *natsgo.Msg) {
	r, err := protocol.DecodeReset(m)
	if err != nil {
		l.cluster.t.Error(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.resets = append(l.resets, r.Range)
}

func (l *listener) beacon(m *natsgo.Msg) {
	b, err := protocol.DecodeBeacon(m)
	if err != nil {
		l.cluster.t.Error(err)
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.beacons = append(l.beacons, b)
}

// complete waits until every committed change was received or is covered by a reset. It returns the
// resets.
func (l *listener) complete() []protocol.Range {
	t := l.cluster.t
	t.Helper()
	var missing uint64
	defer func() {
		if t.Failed() {
			t.Logf("revision %d has not come; resets: %v", missing, l.resets)
		}
	}()
	wait.Eventually(t, "every change has come", func() bool {
		committed := l.cluster.history.all()
		l.mu.Lock()
		defer l.mu.Unlock()
		for revision, words := range committed {
			if !slices.Equal(l.events[revision], words) && !l.covered(revision) {
				missing = revision
				return false
			}
		}
		return true
	})
	committed := l.cluster.history.all()
	l.mu.Lock()
	defer l.mu.Unlock()
	for revision, words := range l.events {
		if !slices.Equal(words, committed[revision]) && !l.covered(revision) {
			t.Errorf("revision %d came as %v, and is %v", revision, words, committed[revision])
		}
	}
	return slices.Clone(l.resets)
}

func (l *listener) covered(revision uint64) bool {
	return slices.ContainsFunc(l.resets, func(r protocol.Range) bool { return r.From <= revision && revision <= r.To })
}

// mirror is the state that results from the updates of a self-healing client.
type mirror struct {
	cluster *cluster
	watch   *nats.Watch

	mu        sync.Mutex
	addresses map[string]string
	changes   []string // every change, as a word
	stale     bool
	err       error
}

func (c *cluster) client() *nats.Client {
	c.t.Helper()
	client, err := nats.NewClient(nats.ClientOptions{Conn: natstest.Dial(c.t, c.url, nats.ClientConn()...), Verify: 2 * time.Second})
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(client.Close)
	return client
}

func (c *cluster) mirror() *mirror {
	c.t.Helper()
	m := &mirror{cluster: c, addresses: make(map[string]string), stale: true}
	var err error
	if m.watch, err = c.client().Watch(context.Background(), "service.>", nats.WatchOptions{}); err != nil {
		c.t.Fatal(err)
	}
	var following sync.WaitGroup
	following.Go(m.follow)
	c.t.Cleanup(func() {
		m.watch.Stop()
		following.Wait()
	})
	return m
}

func (m *mirror) follow() {
	for u := range m.watch.Updates() {
		m.mu.Lock()
		switch u.Kind {
		case nats.Changed:
			m.changes = append(m.changes, wordOf(u.Event))
			name := u.Event.Key[len("service."):]
			if u.Event.Op == fanout.Put {
				m.addresses[name] = string(u.Event.Value)
			} else {
				delete(m.addresses, name)
			}
		case nats.Synced, nats.Fresh:
			m.stale = false
		case nats.Stale:
			m.stale = true
		}
		m.mu.Unlock()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.err = m.watch.Err()
}

// equals waits until the client has the same state as the node, and reports that it is up to date.
func (m *mirror) equals(n *node) {
	t := m.cluster.t
	t.Helper()
	wait.Eventually(t, "the client has the state", func() bool {
		m.mu.Lock()
		defer m.mu.Unlock()
		return !m.stale && maps.Equal(m.addresses, n.services.state())
	})
}
