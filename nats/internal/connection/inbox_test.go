package connection

import (
	"context"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// TestReusedReplyGetsOnlyItsOwn: neither an unread nor a late reply to a request reaches the next
// one, which would take it for the result of its own write.
func TestReusedReplyGetsOnlyItsOwn(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	nc := natstest.Dial(t, broker.ClientURL())
	if _, err := nc.SubscribeSync("request"); err != nil { // or the NATS server would reply
		t.Fatal(err)
	}
	c := New(nc, Options{})
	send := func() *Reply {
		o, err := c.Expect()
		if err == nil {
			err = o.Send(&nats.Msg{Subject: "request"})
		}
		if err != nil {
			t.Fatal(err)
		}
		return o
	}
	reply := func(subject, text string) {
		if err := nc.Publish(subject, []byte(text)); err != nil {
			t.Fatal(err)
		}
	}
	first := send()
	earlier := first.Sent
	reply(earlier, "unread")
	wait.Eventually(t, "the first reply arrives", func() bool { return len(first.Messages) > 0 })
	first.Release()

	second := send()
	if second != first {
		t.Fatal("the released Reply was not reused")
	}
	reply(earlier, "late")
	reply(second.Sent, "own")
	if m := natstest.Receive(t, natstest.Context(t), "the second reply arrives", second.Messages); string(m.Data) != "own" {
		t.Errorf("the second request received the %s reply to the first", m.Data)
	}
}

// TestEveryRequestHasADeadline: the caller's deadline replaces the default one, up to MaxRetry.
func TestEveryRequestHasADeadline(t *testing.T) {
	t.Parallel()
	c := &Conn{o: Options{Timeout: time.Second}}
	for callers, want := range map[time.Duration]time.Duration{0: time.Second, time.Minute: time.Minute, time.Hour: MaxRetry} {
		ctx, began := t.Context(), time.Now()
		if callers > 0 {
			var cancel context.CancelFunc
			ctx, cancel = context.WithTimeout(ctx, callers)
			t.Cleanup(cancel)
		}
		ctx, cancel := c.WithTimeout(ctx)
		if got, _ := ctx.Deadline(); got.Before(began.Add(want)) || time.Until(got) > want {
			t.Errorf("with a caller's timeout of %v, the request has %v, want %v", callers, got.Sub(began), want)
		}
		cancel()
	}
}
