package nats

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/micro"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
)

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
