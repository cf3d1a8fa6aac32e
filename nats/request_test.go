package nats

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
	"github.com/watchcast/watchcast/nats/protocol"
)

// TestLateAnswerIsAccepted checks that the client accepts the answer to a request although it has
// already sent the request again. Otherwise it would never get an answer from a leader that
// always needs longer than an attempt lasts.
func TestLateAnswerIsAccepted(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	leader := natstest.Dial(t, broker.ClientURL())
	for subject, answer := range map[string]nats.Header{
		"kv.put.a": {protocol.HeaderRev: {"7"}},
		"kv.since": protocol.Chunk{Revision: 7, Number: 1, Last: true}.Header(),
	} {
		var first *nats.Msg
		if _, err := leader.Subscribe(subject, func(m *nats.Msg) {
			if first == nil {
				first = m
				return
			}
			if err := first.RespondMsg(&nats.Msg{Header: answer}); err != nil {
				t.Error(err)
			}
		}); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, ctx, leader)
	c := clientOn(t, natstest.Dial(t, broker.ClientURL(), ClientConn()...))
	if revision, err := c.Put(ctx, "a", nil); err != nil || revision != 7 {
		t.Errorf("put returns revision %d, %v; want 7", revision, err)
	}
	if revision, err := c.Revision(ctx); err != nil || revision != 7 {
		t.Errorf("the leader's revision is %d, %v; want 7", revision, err)
	}
}

// TestSlowWriteIsSentOnce: a write whose disk is slow is not sent again, although reads are answered at once.
func TestSlowWriteIsSentOnce(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	leader := natstest.Dial(t, broker.ClientURL())
	answer := func(m *nats.Msg) { m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}}}) }
	var writes atomic.Int32
	for subject, handle := range map[string]nats.MsgHandler{
		"kv.get.a": answer,
		"kv.put.a": func(m *nats.Msg) {
			writes.Add(1)
			time.AfterFunc(3*minAttemptTimeout, func() { answer(m) })
		},
	} {
		if _, err := leader.Subscribe(subject, handle); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, ctx, leader)
	c := clientOn(t, natstest.Dial(t, broker.ClientURL(), ClientConn()...))
	for range 2 {
		for range 50 {
			if _, err := c.Get(ctx, "a"); err != nil {
				t.Fatal(err)
			}
		}
		began, before := time.Now(), writes.Load()
		if _, err := c.Put(ctx, "a", nil); err != nil {
			t.Fatal(err)
		}
		// If the machine itself has paused, the client is right to send the write again.
		if n := writes.Load() - before; n != 1 && time.Since(began) < firstAttemptTimeout {
			t.Errorf("a write was sent %d times", n)
		}
	}
	next := attempts{client: c, writes: true}
	if wait := next.nextTimeout(); wait != firstAttemptTimeout {
		t.Errorf("after fast reads, a write waits %v for its answer before it is sent again; want %v", wait, firstAttemptTimeout)
	}
}

// TestFirstAttempt: a request that was lost with its leader is sent again soon if answers usually come soon. While
// they take long, it is not sent more often than before.
func TestFirstAttempt(t *testing.T) {
	for _, c := range []struct{ usual, want time.Duration }{
		{0, firstAttemptTimeout},
		{100 * time.Microsecond, minAttemptTimeout},
		{10 * time.Millisecond, 100 * time.Millisecond},
		{time.Second, firstAttemptTimeout},
	} {
		a := attempts{client: new(Client)}
		for range 100 {
			a.latency().add(c.usual)
		}
		if first, second := a.nextTimeout(), a.nextTimeout(); first != c.want || second != 2*c.want {
			t.Errorf("if answers take %v, the first two attempts last %v and %v; want %v and twice that", c.usual, first, second, c.want)
		}
	}
}

// TestAnswerOutlivesTheTime: a node answers that it cannot do what was asked yet. When the time is over, the error says
// so, not that there was no answer. It is ErrUnavailable, as without an answer.
func TestAnswerOutlivesTheTime(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	node := natstest.Dial(t, broker.ClientURL())
	if _, err := node.Subscribe("kv.stale.get.a", func(m *nats.Msg) {
		m.RespondMsg(&nats.Msg{Header: nats.Header{micro.ErrorCodeHeader: {strconv.Itoa(int(CodeBusy))}, micro.ErrorHeader: {"not there yet"}}})
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, natstest.Context(t), node)
	c := clientOn(t, natstest.Dial(t, broker.ClientURL(), ClientConn()...))
	wait.Retry(t, func() error { // the deadline may pass before the first reply
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err := c.Get(ctx, "a", StaleRead(9))
		if !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, ErrUnavailable) || !strings.Contains(err.Error(), "not there yet") {
			return fmt.Errorf("the error is %v", err)
		}
		return nil
	})
}

// TestRequestOutlivesALeader: a broker may send a request to a node that has just died. As soon as there is another
// leader, the client sends it again, to any node if any may answer, and does not wait until the attempt is over.
func TestRequestOutlivesALeader(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	nodes := natstest.Dial(t, broker.ClientURL())
	c := clientOn(t, natstest.Dial(t, broker.ClientURL(), ClientConn()...))
	lead := func(term uint64) {
		t.Helper()
		if err := nodes.Publish("_watch.beacon", fmt.Appendf(nil, `{"cluster":"c","term":%d,"seq":1}`, term)); err != nil {
			t.Error(err)
		}
	}
	var requests []string
	if _, err := nodes.Subscribe("kv.>", func(m *nats.Msg) {
		if requests = append(requests, m.Subject); len(requests) == 1 {
			lead(2)
		} else if err := m.RespondMsg(&nats.Msg{Header: protocol.Chunk{Revision: 7, Number: 1, Last: true}.Header()}); err != nil {
			t.Error(err)
		}
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, nodes)
	if err := c.startMonitor(); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, c.o.Conn)
	lead(1)
	wait.Eventually(t, "the client hears the first leader", func() bool { return c.monitor.term.Load() == 1 })
	l, err := c.List(ctx, "app.>", AnyNode())
	if err != nil {
		t.Fatal(err)
	}
	l.Close()
	natstest.Flush(t, ctx, nodes)
	if want := []string{"kv.stale.list.app", "kv.stale.list.app"}; !slices.Equal(requests, want) {
		t.Errorf("the nodes got %q; want %q", requests, want)
	}
}

// TestLateSecondAnswer: a leader answers both attempts of a list. The client reads one answer, and ends the other, which
// would occupy the leader until it gives up.
func TestLateSecondAnswer(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, leader := forUser(t, []string{">"}, []string{">"})
	var first *nats.Msg
	chunk := func(to *nats.Msg, number uint64, ack string) {
		m := &nats.Msg{Subject: to.Reply, Reply: ack, Header: protocol.Chunk{Revision: 7, Number: number, Last: ack == ""}.Header()}
		if err := leader.PublishMsg(m); err != nil {
			t.Error(err)
		}
	}
	ended := make(chan string, 1)
	for subject, handle := range map[string]nats.MsgHandler{
		"kv.list": func(m *nats.Msg) {
			if first == nil {
				first = m
				return
			}
			chunk(first, 1, "kv.ack.first")
			chunk(m, 1, "kv.ack.second")
		},
		"kv.ack.second": func(m *nats.Msg) {
			ended <- string(m.Data)
			chunk(first, 2, "")
		},
	} {
		if _, err := leader.Subscribe(subject, handle); err != nil {
			t.Fatal(err)
		}
	}
	natstest.Flush(t, ctx, leader)
	l, err := c.List(ctx, ">")
	if err != nil {
		t.Fatal(err)
	}
	for _, err := range l.All() {
		t.Errorf("the list has an entry, %v", err)
	}
	if got := natstest.Receive(t, ctx, "the other answer is acknowledged", ended); got != protocol.AckEnough {
		t.Errorf("the other answer is acknowledged with %q", got)
	}
}

// TestCanceledAfterAnAnswer: a node has answered that it cannot do what was asked yet, and the caller gives up while the next
// attempt is on its way. The error still says what the node has answered.
func TestCanceledAfterAnAnswer(t *testing.T) {
	t.Parallel()
	c, node := forUser(t, []string{">"}, []string{">"})
	ctx, cancel := context.WithCancel(natstest.Context(t))
	defer cancel()
	answered := false
	if _, err := node.Subscribe("kv.get.a", func(m *nats.Msg) {
		if answered {
			cancel()
			return
		}
		answered = true
		m.RespondMsg(&nats.Msg{Header: nats.Header{micro.ErrorCodeHeader: {"429"}, micro.ErrorHeader: {"not there yet"}}})
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, node)
	if _, err := c.Get(ctx, "a"); !errors.Is(err, context.Canceled) || !strings.Contains(err.Error(), "not there yet") {
		t.Errorf("the error is %v", err)
	}
}

// TestFormerLeaderRefusesLate: a former leader refuses a write when the next one has it already. The client waits for that
// one, and does not send the write again.
func TestFormerLeaderRefusesLate(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, leaders := forUser(t, []string{">"}, []string{">"})
	var requests []*nats.Msg
	if _, err := leaders.Subscribe("kv.put.a", func(m *nats.Msg) {
		if requests = append(requests, m); len(requests) == 2 {
			requests[0].RespondMsg(&nats.Msg{Header: nats.Header{micro.ErrorCodeHeader: {"503"}, micro.ErrorHeader: {"this node is no longer the leader"}}})
			m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}}})
		}
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, leaders)
	began := time.Now()
	if revision, err := c.Put(ctx, "a", nil); err != nil || revision != 7 {
		t.Errorf("revision %d, %v; want 7", revision, err)
	}
	took := time.Since(began)
	natstest.Flush(t, ctx, c.o.Conn)
	natstest.Flush(t, ctx, leaders)
	// If the machine itself has paused for both attempts, the client is right to send the write again.
	if len(requests) != 2 && took < 3*firstAttemptTimeout {
		t.Errorf("the write was sent %d times", len(requests))
	}
}

// TestLongRequestWithFullSocket checks that a long request is sent again if the socket has no
// room for it. The client library writes a long message at once and returns the error itself.
func TestLongRequestWithFullSocket(t *testing.T) {
	t.Parallel()
	ctx, d := natstest.Context(t), new(natstest.StuckDialer)
	k := kvtest.Start(t, kvtest.NewBackend())
	c, err := NewClient(ClientOptions{Conn: natstest.Dial(t, k.Broker.ClientURL(),
		append(ClientConn(), nats.SetCustomDialer(d), nats.FlusherTimeout(20*time.Millisecond))...)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	if _, err := c.Put(ctx, "short", nil); err != nil { // creates the inbox
		t.Fatal(err)
	}
	value := strings.Repeat("x", nats.DefaultWriteBufSize)
	d.Conn().StickNext()
	if _, err := c.Put(ctx, "long", []byte(value)); err != nil {
		t.Fatal(err)
	}
	select {
	case <-d.Conn().Stuck:
	default:
		t.Error("the socket was never full")
	}
	if e, err := c.Get(ctx, "long"); err != nil || string(e.Value) != value {
		t.Errorf("%d bytes, %v; want %d", len(e.Value), err, len(value))
	}
}

// TestWriteTooLongForNextBroker checks the error of a write whose connection was lost
// before the answer, when the next broker accepts only shorter messages: the write may have
// taken effect.
func TestWriteTooLongForNextBroker(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	first, _ := natstest.StartBroker(t)
	second, _ := natstest.StartBroker(t, func(o *server.Options) { o.MaxPayload = 4096 })
	conn := natstest.Dial(t, first.ClientURL()+","+second.ClientURL(), append(ClientConn(), nats.DontRandomize())...)
	c, err := NewClient(ClientOptions{Conn: conn})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	heard, err := natstest.Dial(t, first.ClientURL()).SubscribeSync("kv.put.a")
	if err != nil {
		t.Fatal(err)
	}
	if err := c.flush(ctx); err != nil {
		t.Fatal(err)
	}
	written := make(chan error, 1)
	go func() {
		_, err := c.Put(ctx, "a", make([]byte, 8192))
		written <- err
	}()
	if _, err := heard.NextMsgWithContext(ctx); err != nil {
		t.Fatal(err)
	}
	first.Shutdown()
	tooLong := &Error{Code: CodeTooLarge}
	if err := <-written; !errors.Is(err, &Error{Code: CodeUnknown}) || errors.Is(err, tooLong) || !strings.Contains(err.Error(), "8192 bytes") {
		t.Errorf("error of the write that was sent: %v", err)
	}
	if _, err := c.Put(ctx, "a", make([]byte, 8192)); !errors.Is(err, tooLong) {
		t.Errorf("error of the write that was not sent: %v", err)
	}
}

// TestRefusalComesLate: a node refuses a value as too long, but only when the client has sent the write again. That is a
// refusal, not an unknown outcome, after which [Client.Hold] would try for ever.
func TestRefusalComesLate(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, all := forUser(t, []string{">"}, []string{">"})
	requests := make(chan *nats.Msg, 16)
	if _, err := all.ChanSubscribe("kv.put.k", requests); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, all)
	go func() {
		first := <-requests
		<-requests
		first.RespondMsg(&nats.Msg{Header: nats.Header{micro.ErrorCodeHeader: {"413"}, micro.ErrorHeader: {"the value is too long"}}})
	}()
	if _, err := c.Put(ctx, "k", nil); !errors.Is(err, ErrTooLarge) || errors.Is(err, ErrUnknownOutcome) {
		t.Errorf("the error of the refused write is %v", err)
	}
}

// TestCanceledWrite checks that a write returns an unknown outcome if its context ends after the
// request was sent.
func TestCanceledWrite(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, all := forUser(t, []string{">"}, []string{">"})
	received := make(chan struct{}, 16)
	if _, err := all.Subscribe("kv.put.k", func(*nats.Msg) { received <- struct{}{} }); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, all)
	giveUp, stop := context.WithCancel(ctx)
	defer stop()
	go func() {
		<-received
		stop()
	}()
	if _, err := c.Put(giveUp, "k", nil); !errors.Is(err, &Error{Code: CodeUnknown}) || !errors.Is(err, context.Canceled) {
		t.Errorf("the error of the canceled write is %v", err)
	}
}

// TestFailedWriteIsNotSentLater checks that a write which fails while there is no connection is not
// sent when there is one again.
func TestFailedWriteIsNotSentLater(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, _ := natstest.StartBroker(t)
	p := faultnet.NewLink(t, broker.Addr().String())
	conn := natstest.Dial(t, p.URL(), ClientConn()...)
	c, err := NewClient(ClientOptions{Conn: conn, Timeout: 100 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	watcher := natstest.Dial(t, broker.ClientURL())
	sub, err := watcher.SubscribeSync("kv.put.>")
	if err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, watcher)
	p.Refuse()
	wait.Eventually(t, "the client is disconnected", func() bool { return !conn.IsConnected() })
	if _, err := c.Put(context.Background(), "late", nil); !errors.Is(err, &Error{Code: CodeUnavailable}) {
		t.Errorf("a put without a connection: %v", err)
	}
	p.Allow()
	wait.Eventually(t, "the client has reconnected", conn.IsConnected)
	natstest.Flush(t, ctx, conn)
	if err := watcher.Publish("kv.put.end", nil); err != nil {
		t.Fatal(err)
	}
	if m, err := sub.NextMsgWithContext(ctx); err != nil || m.Subject != "kv.put.end" {
		t.Errorf("received %v, %v", m, err)
	}
}

// TestOldNodeRefusesLate: a node of an old release cannot answer in the leader's place, and says so only when the leader has
// the request, too. The read goes on, and the next one goes to the leader at once.
func TestOldNodeRefusesLate(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, nodes := forUser(t, []string{">"}, []string{">"})
	var requests []string
	var first *nats.Msg
	if _, err := nodes.Subscribe("kv.>", func(m *nats.Msg) {
		requests = append(requests, m.Subject)
		if first == nil {
			first = m
			return
		}
		if len(requests) == 2 {
			first.RespondMsg(&nats.Msg{Header: nats.Header{micro.ErrorCodeHeader: {"400"}, micro.ErrorHeader: {"header Kv-Min-Rev is current"}}})
		}
		m.RespondMsg(&nats.Msg{Header: nats.Header{protocol.HeaderRev: {"7"}}})
	}); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, nodes)
	if e, err := c.Get(ctx, "a", AnyNode()); err != nil || e.Revision != 7 {
		t.Fatalf("revision %d, %v; want 7", e.Revision, err)
	}
	if _, err := c.Get(ctx, "b", AnyNode()); err != nil {
		t.Fatal(err)
	}
	natstest.Flush(t, ctx, nodes)
	if want := []string{"kv.stale.get.a", "kv.get.a"}; !slices.Equal(requests[:2], want) || requests[len(requests)-1] != "kv.get.b" || slices.Contains(requests, "kv.stale.get.b") {
		t.Errorf("the nodes got %q", requests)
	}
}

// TestRequestNeedsLittleMemory is not parallel, because it measures the memory of the process. Watches verify
// with such requests, and a process may have thousands of watches.
func TestRequestNeedsLittleMemory(t *testing.T) {
	l := startHeardLeader(t, 0)
	l.write(Operation{Key: "k", Value: []byte("v")})
	const requests, limit = 50, 64 << 10
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range requests {
		changes, err := l.c.Since(l.ctx, ">", 0)
		if err != nil {
			t.Fatal(err)
		}
		for _, err := range changes.All() {
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / requests; each > limit {
		t.Errorf("a request needs %d bytes; want %d at most", each, limit)
	} else {
		t.Logf("a request needs %d bytes", each)
	}
}
