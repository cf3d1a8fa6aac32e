package nats

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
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
			time.AfterFunc(3*leastAttempt, func() { answer(m) })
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
		if n := writes.Load() - before; n != 1 && time.Since(began) < firstAttempt {
			t.Errorf("a write was sent %d times", n)
		}
	}
	next := attempts{client: c, writes: true}
	if wait := next.next(); wait != firstAttempt {
		t.Errorf("after fast reads, a write waits %v for its answer before it is sent again; want %v", wait, firstAttempt)
	}
}

// TestFirstAttempt: a request that was lost with its leader is sent again soon if answers usually come soon. While
// they take long, it is not sent more often than before.
func TestFirstAttempt(t *testing.T) {
	for _, c := range []struct{ usual, want time.Duration }{
		{0, firstAttempt},
		{100 * time.Microsecond, leastAttempt},
		{10 * time.Millisecond, 100 * time.Millisecond},
		{time.Second, firstAttempt},
	} {
		a := attempts{client: new(Client)}
		for range 100 {
			a.usual().note(c.usual)
		}
		if first, second := a.next(), a.next(); first != c.want || second != 2*c.want {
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
	if err := c.listen(); err != nil {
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
	if len(requests) != 2 && took < 3*firstAttempt {
		t.Errorf("the write was sent %d times", len(requests))
	}
}
