package unexported

import (
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats-server/v2/server"
	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// Clients rely on the missing responder to learn that there is no leader.
func TestInterceptorIsNoResponder(t *testing.T) {
	t.Parallel()
	s, _ := natstest.StartBroker(t)
	seen := make(chan string, 1)
	Intercept(s, "job.>", func(_ Client, _ string, data []byte) { seen <- string(data[:1]) })
	if _, err := natstest.Dial(t, s.ClientURL()).Request("job.a", []byte("v"), wait.Timeout); !errors.Is(err, natsgo.ErrNoResponders) {
		t.Errorf("the request returned %v, want %v", err, natsgo.ErrNoResponders)
	}
	if got := wait.Receive(t, "the interceptor sees the request", seen); got != "v" {
		t.Errorf("the interceptor saw %q, want v", got)
	}
}

// Otherwise each client could deliver one message before the interceptor holds it.
func TestInterceptorComesFirst(t *testing.T) {
	t.Parallel()
	s, _ := natstest.StartBroker(t, func(o *server.Options) { o.NoSublistCache = true })
	receiver := natstest.Dial(t, s.ClientURL())
	_, err := receiver.SubscribeSync("job.put.>")
	id, idErr := receiver.GetClientID()
	if err := errors.Join(err, idErr, receiver.FlushTimeout(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	client, delivered := ClientOf(s.GetClient(id)), make(chan int64, 1)
	InterceptFirst(s, "job", func(Client, string, string, []byte) {
		client.Lock()
		defer client.Unlock()
		delivered <- *clientMessages.of(client.p)
	})
	sender := natstest.Dial(t, s.ClientURL())
	for sent := range int64(100) { // the server orders the subscribers again for each subject
		if err := sender.Publish(fmt.Sprint("job.put.", sent), nil); err != nil {
			t.Fatal(err)
		}
		if got := wait.Receive(t, "the interceptor sees the message", delivered); got != sent {
			t.Fatalf("the interceptor saw message %d after %d were delivered", sent+1, got)
		}
	}
}

// A receiver's writer can sleep on a message for as long as it counts a producer that is still reading.
func TestFlushDeliveries(t *testing.T) {
	t.Parallel()
	s, _ := natstest.StartBroker(t)
	receiver := natstest.Dial(t, s.ClientURL())
	_, err := receiver.SubscribeSync("job.first")
	id, idErr := receiver.GetClientID()
	if err := errors.Join(err, idErr, receiver.FlushTimeout(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	client := ClientOf(s.GetClient(id))
	producers := func() int32 {
		client.Lock()
		defer client.Unlock()
		return *clientProducers.of(client.p)
	}
	counted := make(chan [2]int32, 1)
	Intercept(s, "job.second", func(from Client, _ string, _ []byte) {
		before := producers()
		from.FlushDeliveries()
		counted <- [2]int32{before, producers()}
	})
	sender := natstest.Dial(t, s.ClientURL())
	wait.Retry(t, func() error {
		if err := errors.Join(sender.Publish("job.first", nil), sender.Publish("job.second", nil), sender.FlushTimeout(wait.Timeout)); err != nil {
			t.Fatal(err)
		}
		got := wait.Receive(t, "the interceptor sees the second message", counted)
		if got[0] == 0 {
			return errors.New("the server read the messages separately")
		}
		if got[1] != 0 {
			t.Fatalf("the receiver still counts %d producers", got[1])
		}
		return nil
	})
	wait.Eventually(t, "the server's own flush leaves the count at 0", func() bool { return producers() == 0 })
}
