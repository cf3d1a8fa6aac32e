package broker

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

func TestQueuedVersion(t *testing.T) {
	t.Parallel()
	if server.VERSION != queuedVersion {
		t.Errorf("nothing is queued with nats-server %s; check its writeLoop, flushOutbound and wsCollapsePtoNB against the comment of "+
			"queuedLock, update queuedVersion, and run this package's tests with -race and the benchmark fanout-3500", server.VERSION)
	}
}

// What a woken writer does.
const (
	skips  = "skips the queue"
	queues = "waits for its turn"
	brakes = "waits with its client's lock"
)

// blockedQueue returns a queue that gives no turn until its slot is emptied.
func blockedQueue() *writerQueue {
	q := newWriterQueue()
	q.full.Store(fullWrite)
	q.turn <- struct{}{}
	return q
}

// fakeWriter returns the lock of a writer that has no server, in a blocked queue.
func fakeWriter() *queuedLock {
	return &queuedLock{
		queue: blockedQueue(), client: new(sync.RWMutex), conn: new(net.Conn), lastRead: new(time.Time),
		buffers: new(net.Buffers), backlog: new(int64), messages: new(int64), bytes: new(int64),
	}
}

// wantWriter wakes a fake writer with a backlog, checks what it does, and lets it write. If it
// queues, later bytes arrive meanwhile.
func wantWriter(t *testing.T, l *queuedLock, want string, messages, backlog, later int64) {
	t.Helper()
	*l.messages += messages
	*l.bytes += backlog
	*l.backlog = backlog
	written := make(chan struct{}, 1)
	go func() {
		l.Lock()
		defer l.Unlock()
		written <- struct{}{}
	}()
	synctest.Wait()
	got := skips
	if len(written) == 0 {
		got = brakes
		if l.client.TryLock() {
			got = queues
			*l.backlog += later
			l.client.Unlock()
		}
		<-l.queue.turn
		synctest.Wait()
		l.queue.turn <- struct{}{}
	}
	if got != want {
		t.Errorf("with %d messages of %d bytes, the writer %s; want: it %s", messages, backlog, got, want)
	}
}

// TestSingleMessagesSkipTheQueue: a client queues from its first batch on, until a whole turn has
// added nothing.
func TestSingleMessagesSkipTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := fakeWriter()
		wantWriter(t, l, skips, 1, 100, 0)
		wantWriter(t, l, skips, 1, 100, 0)
		wantWriter(t, l, queues, 2, 200, 0)
		wantWriter(t, l, queues, 1, 100, 0)
		wantWriter(t, l, skips, 1, 100, 0)
	})
}

func TestReplySkipsTheQueue(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := fakeWriter()
		*l.lastRead = time.Now()
		wantWriter(t, l, skips, 2, 200, 0)
		time.Sleep(replyTime)
		wantWriter(t, l, queues, 2, 200, 0)
	})
}

// TestLargeBacklogs: large messages and full writes skip the queue. A backlog that grows large in
// it stops the deliveries once.
func TestLargeBacklogs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := fakeWriter()
		wantWriter(t, l, skips, 2, 3*smallWrite, 0)
		wantWriter(t, l, skips, 100, fullWrite+1, 0)
		wantWriter(t, l, queues, 2, 200, fullWrite)
		wantWriter(t, l, brakes, 1, fullWrite+1, 0)
		wantWriter(t, l, queues, 2, 200, 0)
	})
}

// TestBystanderDoesNotBrake: a client that is not part of the burst cannot stop it, so it must not
// wait in the brake.
func TestBystanderDoesNotBrake(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		l := fakeWriter()
		l.queue.overfull.Store(true)
		wantWriter(t, l, skips, 1, 100, 0)
		wantWriter(t, l, brakes, 2, 200, 0)
	})
}

// TestMergeBuffers: the emptied buffers keep their capacity, by which nats-server finds their pool.
func TestMergeBuffers(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name                string
		conn                net.Conn
		count, size, writes int
	}{
		{"small buffers", new(tls.Conn), 3, 512, 1},
		{"without TLS", new(net.TCPConn), 3, 512, 3},
		{"large buffers", new(tls.Conn), 3, 64 << 10, 3},
		{"a large backlog", new(tls.Conn), 2000, 512, 2000},
	} {
		l := fakeWriter()
		*l.conn, *l.backlog = c.conn, int64(c.count*c.size)
		for i := range c.count {
			*l.buffers = append(*l.buffers, bytes.Repeat([]byte{byte(i)}, c.size))
		}
		want := bytes.Join(*l.buffers, nil)
		l.Lock()
		if !bytes.Equal(bytes.Join(*l.buffers, nil), want) || cap((*l.buffers)[0]) != c.size {
			t.Errorf("%s: the backlog or the first buffer has changed", c.name)
		}
		if writes := len(slices.DeleteFunc(*l.buffers, func(b []byte) bool { return len(b) == 0 })); writes != c.writes {
			t.Errorf("%s: %d writes; want %d", c.name, writes, c.writes)
		}
	}
}

// subscriber is a plain subscriber, and the server's side of it.
type subscriber struct {
	events chan *natsgo.Msg
	client any
}

func newSubscriber(t *testing.T, b *Broker, conn *natsgo.Conn) subscriber {
	t.Helper()
	events := make(chan *natsgo.Msg, 10_000)
	if _, err := conn.ChanSubscribe("watch.>", events); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, wait.Bounded(t), conn)
	id, err := conn.GetClientID()
	if err != nil {
		t.Fatal(err)
	}
	return subscriber{events, natsServer(b).GetClient(id)}
}

// queuedLockOf returns the lock of a client's writer, or nil if that uses no queue.
func queuedLockOf(client any) *queuedLock {
	mu := privateField[sync.RWMutex](client, "mu")
	mu.Lock()
	defer mu.Unlock()
	l, _ := (*privateField[*sync.Cond](client, "out", "sg")).L.(*queuedLock)
	return l
}

// fallBehind makes the writer queue when it is next woken, and returns its backlog.
func (l *queuedLock) fallBehind() int64 {
	l.client.Lock()
	defer l.client.Unlock()
	*l.lastRead, l.behind = time.Time{}, true
	return *l.backlog
}

// TestQueuedWriter: events wait for the writer's turn without delaying the publisher, and then
// arrive intact and in order.
func TestQueuedWriter(t *testing.T) {
	t.Parallel()
	certified := httptest.NewTLSServer(nil)
	certified.Close()
	secure := natsgo.Secure(certified.Client().Transport.(*http.Transport).TLSClientConfig)
	s, _ := natstest.StartBroker(t, func(o *server.Options) {
		config := &tls.Config{Certificates: certified.TLS.Certificates}
		o.TLSConfig = config
		o.Websocket = server.WebsocketOpts{Host: "127.0.0.1", Port: server.RANDOM_PORT, TLSConfig: config, Compression: true}
	})
	b := withServer(s, &Broker{Publisher: natstest.Connect(t, s.ClientURL(), secure)})
	asBrowser := natsgo.WebSocketConnectionHeaders(http.Header{"User-Agent": {"Mozilla/5.0"}}) // gets frames of 4 KiB
	for name, conn := range map[string]*natsgo.Conn{
		"TLS":        natstest.Connect(t, s.ClientURL(), secure),
		"WebSocket":  natstest.Connect(t, s.WebsocketURL(), secure),
		"browser":    natstest.Connect(t, s.WebsocketURL(), secure, asBrowser),
		"compressed": natstest.Connect(t, s.WebsocketURL(), secure, natsgo.Compression(true)),
	} {
		t.Run(name, func(t *testing.T) {
			defer conn.Close()
			q, sub := blockedQueue(), newSubscriber(t, b, conn)
			release := wait.Release(t, func() { <-q.turn })
			q.add(sub.client)
			l := queuedLockOf(sub.client)
			if l == nil {
				t.Fatal("nats-server's client lacks a field")
			}
			var sent [][]byte
			wait.Eventually(t, "events wait", func() bool { // the first ones may find the writer awake
				sent = append(sent, fmt.Appendf(nil, "%300d", len(sent)))
				if err := b.Publisher.Publish("watch.k", sent[len(sent)-1]); err != nil {
					t.Fatal(err)
				}
				natstest.Flush(t, wait.Bounded(t), b.Publisher)
				return l.fallBehind() > 10_000
			})
			release()
			for i, want := range sent {
				if m := wait.Receive(t, "an event", sub.events); !bytes.Equal(m.Data, want) {
					t.Fatalf("event %d is %q", i, m.Data)
				}
			}
		})
	}
}
