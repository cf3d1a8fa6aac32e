package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
)

// Short names for helpers from package nodetest.
const patience = wait.Patience

func bounded(t testing.TB) context.Context { return wait.Bounded(t) }
func testLogger(t testing.TB) *slog.Logger { return wait.Logger(t) }

func within[T any](t testing.TB, what string, f func() T) T {
	t.Helper()
	return wait.Within(t, what, f)
}

func eventually(t testing.TB, what string, condition func() bool) {
	t.Helper()
	wait.Eventually(t, what, condition)
}

// electionTimeout is for clusters that must keep their leader although a busy machine has long pauses.
// If they lose it, leaderAmong triggers an election at once.
const electionTimeout = 5 * time.Second

// routePing keeps the routes between the brokers of a cluster although a busy machine answers pings late.
const routePing = 5 * time.Second

// impatient is for clusters that must notice a lost majority soon.
func impatient(c *Config) { c.ElectionTimeout = 3 * time.Second }

// hasty is for nodes that close while the others store nothing.
func hasty(c *Config) { c.tuning.ClosePatience = time.Second }

// simulated is for tests that act as the other nodes of a cluster.
func simulated(c *Config) { c.tuning.KeepDeadLeader = true }

// unrecorded makes snapshots not wait for the record of published events, which takes up to a beacon period.
func unrecorded(c *Config) { c.tuning.RecordPatience = time.Millisecond }

// single returns the configuration of a single node on free ports.
func single(t testing.TB) Config {
	c := Config{DataDir: t.TempDir(), NATS: "127.0.0.1:0", HTTP: Off, Logger: testLogger(t)}
	c.tuning.Listen = time.Millisecond
	return c
}

// inMemoryAlone is single without a disk, for tests with thousands of writes that do not depend on the
// disk.
func inMemoryAlone(t *testing.T) Config {
	c := single(t)
	inMemory(&c)
	return c
}

// start starts a node. Cleanup closes it if the test has not.
func start(t *testing.T, c Config) *Node {
	t.Helper()
	ctx := bounded(t)
	n, err := Start(ctx, c)
	for errors.Is(err, ErrListen) && ctx.Err() == nil {
		// A process that another test begins has the ports of stopped nodes until it runs its own program.
		n, err = Start(ctx, c)
	}
	if err != nil {
		t.Fatalf("start: %v", err)
	}
	t.Cleanup(func() { end(t, n) })
	return n
}

func lead(t *testing.T, c Config) *Node {
	t.Helper()
	n := start(t, c)
	waitReady(t, n)
	return n
}

func waitReady(t testing.TB, n *Node) {
	t.Helper()
	if err := n.WaitReady(bounded(t)); err != nil {
		t.Fatalf("%s is not ready: %v", n.ID(), err)
	}
}

func stop(t testing.TB, n *Node) {
	t.Helper()
	if err := within(t, "Close", n.Close); err != nil {
		t.Errorf("close %s: %v", n.ID(), err)
	}
}

// end stops a node after its test. It stops Raft first. Otherwise the node would try to hand leadership
// over and wait for acknowledgements, which takes seconds if the others are stopped.
func end(t testing.TB, n *Node) {
	t.Helper()
	if !n.life.Closing() {
		if err := within(t, "the end of Raft", n.consensus.Shutdown); err != nil {
			t.Errorf("end Raft of %s: %v", n.ID(), err)
		}
		eventually(t, n.ID()+" has noticed", func() bool { return !n.publishing.Active() })
	}
	stop(t, n)
}

func put(t *testing.T, n *Node, key, value string) uint64 {
	t.Helper()
	revision, err := n.Put(bounded(t), key, []byte(value))
	if err != nil {
		t.Fatalf("put %q: %v", key, err)
	}
	return revision
}

func wantValue(t *testing.T, n *Node, key, value string, revision uint64) {
	t.Helper()
	e, err := n.Get(bounded(t), key)
	if err != nil || string(e.Value) != value || e.Revision != revision {
		t.Fatalf("get %q: %q at %d, %v; want %q at %d", key, e.Value, e.Revision, err, value, revision)
	}
}

func watch(t *testing.T, n *Node, pattern string, opts ...fanout.WatchOption) *fanout.Watcher {
	t.Helper()
	w, err := n.Watch(context.Background(), pattern, opts...)
	if err != nil {
		t.Fatalf("watch %s: %v", pattern, err)
	}
	t.Cleanup(w.Stop)
	return w
}

func next(t *testing.T, w *fanout.Watcher) *fanout.Event {
	t.Helper()
	e, err := w.Next(bounded(t))
	if err != nil {
		t.Fatalf("no event: %v", err)
	}
	return e
}

// connect returns an ordinary client connection.
func connect(t *testing.T, url string, options ...natsgo.Option) *natsgo.Conn {
	t.Helper()
	return natstest.Connect(t, url, options...)
}

// request sends a request to the key-value service. The reply may be an error.
func request(t *testing.T, conn *natsgo.Conn, subject string, value []byte) *natsgo.Msg {
	t.Helper()
	ctx := bounded(t)
	for {
		reply, err := conn.RequestWithContext(ctx, subject, value)
		if errors.Is(err, natsgo.ErrNoResponders) { // the broker knows no leader yet: try again
			lifecycle.Pause(ctx, consensus.LeaderPoll)
			continue
		}
		if err != nil {
			t.Fatalf("request %s: %v", subject, err)
		}
		return reply
	}
}

// revisionOf returns the revision in a reply, or the reply's error.
func revisionOf(reply *natsgo.Msg) (uint64, error) {
	if code := reply.Header.Get("Nats-Service-Error-Code"); code != "" {
		return 0, fmt.Errorf("%s: %s", code, reply.Header.Get("Nats-Service-Error"))
	}
	return strconv.ParseUint(reply.Header.Get(protocol.HeaderRev), 10, 64)
}

// stream collects the events and resets that a NATS client receives.
type stream struct {
	t        *testing.T
	subjects nats.Subjects

	mu      sync.Mutex
	events  []*fanout.Event
	resets  []protocol.Reset
	beacons []protocol.Beacon
	changed chan struct{} // closed and replaced at each message
}

// subscribe returns a stream that is subscribed already, until the end of the test.
func subscribe(t *testing.T, conn *natsgo.Conn, pattern string) *stream {
	t.Helper()
	s := &stream{t: t, changed: make(chan struct{})}
	if err := s.subjects.Check(); err != nil {
		t.Fatal(err)
	}
	messages := make(chan *natsgo.Msg, 1<<16)
	for _, subject := range []string{s.subjects.Events(pattern), s.subjects.Reset(), s.subjects.Beacon()} {
		sub, err := conn.ChanSubscribe(subject, messages)
		if err != nil {
			t.Fatalf("subscribe to %s: %v", subject, err)
		}
		t.Cleanup(func() { sub.Unsubscribe() }) // fails if the broker is stopped
	}
	if err := conn.FlushWithContext(bounded(t)); err != nil {
		t.Fatalf("subscribe: %v", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for {
			select {
			case m := <-messages:
				s.receive(m)
			case <-ctx.Done():
				return
			}
		}
	})
	t.Cleanup(func() { cancel(); wg.Wait() })
	return s
}

func (s *stream) receive(m *natsgo.Msg) {
	s.mu.Lock()
	defer s.mu.Unlock()
	close(s.changed)
	s.changed = make(chan struct{})
	var err error
	switch m.Subject {
	case s.subjects.Reset():
		var r protocol.Reset
		r, err = protocol.DecodeReset(m)
		s.resets = append(s.resets, r)
	case s.subjects.Beacon():
		var b protocol.Beacon
		b, err = protocol.DecodeBeacon(m)
		s.beacons = append(s.beacons, b)
	default:
		var e *fanout.Event
		if e, err = s.subjects.DecodeEvent(m); err == nil {
			s.events = append(s.events, e)
		}
	}
	if err != nil {
		s.t.Errorf("message: %v", err)
	}
}

// untilLost waits for a reset that includes these revisions.
func (s *stream) untilLost(what string, from, to uint64) {
	s.t.Helper()
	s.until(what, func(s *stream) bool {
		return slices.ContainsFunc(s.resets, func(l protocol.Reset) bool { return l.From <= from && to <= l.To })
	})
}

// until waits until a condition on the collected messages is true. The condition must not keep its
// argument.
func (s *stream) until(what string, condition func(*stream) bool) {
	s.t.Helper()
	deadline := time.After(patience)
	for {
		s.mu.Lock()
		ok, changed := condition(s), s.changed
		have := len(s.events)
		resets := slices.Clone(s.resets)
		s.mu.Unlock()
		if ok {
			return
		}
		select {
		case <-changed:
		case <-deadline:
			s.t.Fatalf("%s: not within %v; received %d events, resets %+v", what, patience, have, resets)
		}
	}
}

// collect waits for n events and returns them.
func (s *stream) collect(n int) (events []*fanout.Event) {
	s.t.Helper()
	s.until(fmt.Sprintf("%d events come", n), func(s *stream) bool {
		events = slices.Clone(s.events)
		return len(events) >= n
	})
	return events
}

// seen waits for the event of a revision, and returns all events up to it.
func (s *stream) seen(revision uint64) []*fanout.Event {
	s.t.Helper()
	var events []*fanout.Event
	s.until("an event of the last revision", func(s *stream) bool {
		i := slices.IndexFunc(s.events, func(e *fanout.Event) bool { return e.Revision == revision })
		events = slices.Clone(s.events[:i+1])
		return i >= 0
	})
	return events
}

// hears reports whether the event of a revision arrives before ctx ends.
func (s *stream) hears(ctx context.Context, revision uint64) bool {
	for {
		s.mu.Lock()
		heard, changed := slices.ContainsFunc(s.events, func(e *fanout.Event) bool { return e.Revision == revision }), s.changed
		s.mu.Unlock()
		if heard {
			return true
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// losses returns the resets so far.
func (s *stream) losses() []protocol.Reset {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.resets)
}

func (s *stream) noResets() {
	s.t.Helper()
	if lost := s.losses(); len(lost) > 0 {
		s.t.Fatalf("resets were announced: %+v", lost)
	}
}

// silentUntilBeacon waits for the leader's first beacon, and fails the test if an event was published
// before it.
func (s *stream) silentUntilBeacon() {
	s.t.Helper()
	s.until("a beacon", func(s *stream) bool { return len(s.beacons) > 0 })
	s.noResets()
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.events) > 0 {
		s.t.Fatalf("%+v was published", s.events[0])
	}
}
