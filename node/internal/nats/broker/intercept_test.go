package broker

import (
	"errors"
	"sync"
	"testing"

	natsgo "github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/freeport"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
)

// Clients rely on the missing responder to learn that there is no leader.
func TestInterceptorIsNoResponder(t *testing.T) {
	t.Parallel()
	b := startWithRoutes(t, "")
	seen := make(chan string, 1)
	intercept(natsServer(b), "job.>", func(_ producer, _ string, data []byte) { seen <- string(data[:1]) })
	if err := b.dialRoutes([]string{freeport.Address(t)}); err != nil { // a reload
		t.Fatal(err)
	}
	if _, err := natstest.Dial(t, b.URL()).Request("job.a", []byte("v"), wait.Timeout); !errors.Is(err, natsgo.ErrNoResponders) {
		t.Errorf("the request returned %v, want %v", err, natsgo.ErrNoResponders)
	}
	if got := wait.Receive(t, "the interceptor sees the request", seen); got != "v" {
		t.Errorf("the interceptor saw %q, want v", got)
	}
}

// A receiver's writer can sleep on a message for as long as it counts a producer that is still reading.
func TestFlushDeliveries(t *testing.T) {
	t.Parallel()
	b := startWithRoutes(t, "")
	receiver := natstest.Dial(t, b.URL())
	_, err := receiver.SubscribeSync("job.first")
	id, idErr := receiver.GetClientID()
	if err := errors.Join(err, idErr, receiver.FlushTimeout(wait.Timeout)); err != nil {
		t.Fatal(err)
	}
	client := natsServer(b).GetClient(id)
	mu, count := privateField[sync.RWMutex](client, "mu"), privateField[int32](client, "out", "fsp")
	producers := func() int32 {
		mu.Lock()
		defer mu.Unlock()
		return *count
	}
	counted := make(chan [2]int32, 1)
	intercept(natsServer(b), "job.second", func(from producer, _ string, _ []byte) {
		before := producers()
		flushDeliveries(from)
		counted <- [2]int32{before, producers()}
	})
	sender := natstest.Dial(t, b.URL())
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
