package broker

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/admin/census"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
)

// socketSubscriber reads only when the test does, and sends nothing after it has subscribed.
type socketSubscriber struct {
	conn     net.Conn
	lines    *bufio.Reader
	id       uint64
	client   any // the server's side
	received int
}

func subscribeSocket(t *testing.T, b *Broker, subject string) *socketSubscriber {
	t.Helper()
	conn, err := net.Dial("tcp", b.Server().Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	s := &socketSubscriber{conn: conn, lines: bufio.NewReader(conn)}
	var info server.Info
	text, err := s.readUntil("INFO ")
	if err := errors.Join(err, json.Unmarshal([]byte(text), &info)); err != nil {
		t.Fatal(err)
	}
	login := `"verbose":false`
	if b.HasUsers() {
		login += `,"user":"app","pass":"secret"`
	}
	fmt.Fprintf(conn, "CONNECT {%s}\r\nSUB %s 1\r\nPING\r\n", login, subject) // the next read reports any error
	if _, err := s.readUntil("PONG"); err != nil {
		t.Fatal(err)
	}
	s.id, s.client = info.CID, natsServer(b).GetClient(info.CID)
	return s
}

// readUntil returns the rest of the next line with a prefix.
func (s *socketSubscriber) readUntil(prefix string) (string, error) {
	for err := s.conn.SetDeadline(time.Now().Add(wait.Timeout)); ; {
		if err != nil {
			return "", err
		}
		var line string
		line, err = s.lines.ReadString('\n')
		if rest, ok := strings.CutPrefix(line, prefix); ok && err == nil {
			return rest, nil
		}
	}
}

// receive fails the test unless the subscriber gets these events in order. It returns early if the
// server closes the connection.
func (s *socketSubscriber) receive(t *testing.T, events [][]byte) (closed bool) {
	t.Helper()
	for ; s.received < len(events); s.received++ {
		head, err := s.readUntil("MSG ")
		if err == io.EOF {
			return true
		} else if err != nil {
			t.Fatalf("client %d, event %d: %v", s.id, s.received, err)
		}
		size, _ := strconv.Atoi(strings.Fields(head)[2])
		got := make([]byte, size)
		if _, err := io.ReadFull(s.lines, got); err != nil || !bytes.Equal(got, events[s.received]) {
			t.Fatalf("client %d: event %d is %.120q, %v", s.id, s.received, got, err)
		}
	}
	return false
}

// queuedServer is an embedded server whose few subscribers are queued on any number of cores.
type queuedServer struct {
	*Broker
	crowd       *crowd
	subscribers []*socketSubscriber
	events      [][]byte
}

// tightBudget holds one burst for all subscribers. Each may collect only a part of it in the queue,
// so the brake is used.
const tightBudget = 256 << 10

func startQueued(t *testing.T) *queuedServer {
	t.Helper()
	s := &queuedServer{Broker: startWithRoutes(t, "authorization { users = [{user: app, password: secret}] }")}
	if s.crowd = newCrowd(s.Broker, 2); s.crowd == nil {
		t.Fatal("nats-server has another version, or lacks a field")
	}
	for range 8 {
		s.subscribers = append(s.subscribers, subscribeSocket(t, s.Broker, "watch.k"))
	}
	s.backlogBudget.Store(tightBudget)
	s.crowd.update(0)
	return s
}

// publish sends small events. Those after a stop are lost.
func (s *queuedServer) publish(count int) {
	for range count {
		s.events = append(s.events, fmt.Appendf(nil, "%100d", len(s.events)))
		_ = s.Publisher.Publish("watch.k", s.events[len(s.events)-1])
	}
}

// block keeps the queues from giving turns until release is called.
func (s *queuedServer) block(t *testing.T) (release func()) {
	for _, q := range s.crowd.queues {
		q.turn <- struct{}{}
	}
	return wait.Release(t, func() {
		for _, q := range s.crowd.queues {
			<-q.turn
		}
	})
}

// lineUp publishes until the writers of these subscribers wait in their blocked queues.
func (s *queuedServer) lineUp(t *testing.T, subscribers []*socketSubscriber) {
	t.Helper()
	wait.Eventually(t, "events wait for all writers", func() bool {
		s.publish(1)
		natstest.Flush(t, wait.Bounded(t), s.Publisher)
		least := int64(math.MaxInt64)
		for _, sub := range subscribers {
			least = min(least, queuedLockOf(sub.client).fallBehind())
		}
		return least > 1000
	})
}

// bursts publishes several bursts, and runs action during each. It reports whether the server has
// closed the connections.
func (s *queuedServer) bursts(t *testing.T, action func() error) (closed bool) {
	t.Helper()
	for i := 0; i < 10 && !closed; i++ {
		done := make(chan error, 1)
		go func() { done <- action() }()
		s.publish(150)
		for _, sub := range s.subscribers {
			closed = sub.receive(t, s.events) || closed
		}
		if err := wait.Receive(t, "the action during a burst ends", done); err != nil {
			t.Fatal(err)
		}
	}
	return closed
}

// TestQueuedBurst: queued subscribers get every event in order, whatever else the server does.
// Those that wait at a stop are still sent.
func TestQueuedBurst(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name   string
		closes bool
		action func(*queuedServer) error
	}{
		{"reload", false, func(s *queuedServer) error { return s.replaceUsers(s.options.Embedded.File) }},
		{"clients", false, func(s *queuedServer) error { s.Sample(">")(census.Tally{}); return nil }},
		{"the crowd shrinks and returns", false, func(s *queuedServer) error { s.crowd.update(minCrowd); s.crowd.update(0); return nil }},
		{"backlogs", false, func(s *queuedServer) error { s.ListClients(); return nil }},
		{"stop", true, func(s *queuedServer) error { s.Close(); return nil }},
		{"lame duck mode", true, func(s *queuedServer) error {
			o := s.running.(*server.Options)
			o.LameDuckGracePeriod, o.LameDuckDuration = time.Millisecond, 20*time.Millisecond
			natsServer(s.Broker).LameDuckShutdown()
			return nil
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := startQueued(t)
			release := s.block(t)
			s.lineUp(t, s.subscribers)
			waiting := len(s.events)
			closed := s.bursts(t, func() error {
				go release()
				return c.action(s)
			})
			if closed != c.closes {
				t.Errorf("subscribers were disconnected: %t; want %t", closed, c.closes)
			}
			for _, sub := range s.subscribers {
				if sub.received < waiting {
					t.Errorf("client %d got %d of the %d events that waited in the queue", sub.id, sub.received, waiting)
				}
			}
		})
	}
}

// TestFrozenWriterLeavesTheQueue: a subscriber that stops reading delays nobody, and its socket
// still controls its deadline.
func TestFrozenWriterLeavesTheQueue(t *testing.T) {
	t.Parallel()
	s := startQueued(t)
	slow, frozen := subscribeSocket(t, s.Broker, "watch.*"), subscribeSocket(t, s.Broker, "watch.*") // one in each queue
	s.crowd.update(0)
	release := s.block(t)
	s.lineUp(t, []*socketSubscriber{slow, frozen})
	before, values := len(s.events), slices.Repeat([][]byte{make([]byte, 1<<20)}, large>>20) // more than a socket takes
	for _, value := range values {
		if err := s.Publisher.Publish("watch.large", value); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, wait.Bounded(t), s.Publisher)
	release()

	renew := func(more time.Duration) {
		for _, id := range []uint64{slow.id, frozen.id} {
			if socket := s.ClientSocket(id); socket != nil {
				socket.SetWriteDeadline(time.Now().Add(more)) // an error means that the client has left
			}
		}
	}
	if s.bursts(t, func() error { renew(2 * wait.Timeout); return nil }) {
		t.Fatal("a subscriber that reads was disconnected")
	}
	if slow.receive(t, slices.Insert(slices.Clone(s.events), before, values...)) {
		t.Fatal("the slow subscriber was disconnected")
	}
	wait.Eventually(t, "the frozen subscriber's deadline expires", func() bool {
		renew(0)
		return natsServer(s.Broker).GetClient(frozen.id) == nil
	})
}

// TestShrunkenCrowdSkipsTheQueue: once most clients have left, even a writer that was behind needs
// no turn.
func TestShrunkenCrowdSkipsTheQueue(t *testing.T) {
	t.Parallel()
	s := startQueued(t)
	s.crowd.update(minCrowd)
	s.block(t)
	for _, sub := range s.subscribers {
		queuedLockOf(sub.client).fallBehind()
	}
	s.bursts(t, func() error {
		for _, sub := range s.subscribers {
			queuedLockOf(sub.client).fallBehind()
		}
		return nil
	})
}

// TestCrowdIsQueued: a server with two cores finds the clients of a crowd, and they share the
// memory limit's budget.
func TestCrowdIsQueued(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2)) // so this test is not parallel
	o := Options{ID: "n1", Subjects: nats.Subjects{Watch: "watch", KV: "kv"}, Logger: wait.Logger(t), Failed: func(err error) { t.Error(err) }}
	o.Embedded = Embedded{Listen: "127.0.0.1:0", MaxPayload: 1024, MaxClients: minCrowd}
	b, err := Start(wait.Bounded(t), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(b.Close)
	const budget = minCrowd * fullWrite
	monitor(t, b, func() int64 { return budget })
	var last *socketSubscriber
	for range minCrowd {
		last = subscribeSocket(t, b, "watch.k")
	}
	wait.Eventually(t, "the last subscriber is queued, within a quarter of the budget", func() bool {
		l := queuedLockOf(last.client)
		return l != nil && l.queue.full.Load()*minCrowd <= budget/4
	})
	if id, err := b.Publisher.GetClientID(); err != nil || queuedLockOf(natsServer(b).GetClient(id)) != nil {
		t.Errorf("the node's publisher is queued, or has no ID: %v", err)
	}
}
