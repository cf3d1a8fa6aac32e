package nats

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/internal/testing/faultnet"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats/internal/kvtest"
)

// TestDial checks that a client needs only a URL, and that Close closes its connection.
func TestDial(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	kv := kvtest.Start(t, kvtest.NewBackend())
	before := kv.Broker.NumClients()
	c, err := Dial(ctx, kv.Broker.ClientURL())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := c.Put(ctx, "k", []byte("v")); err != nil {
		t.Errorf("put: %v", err)
	}
	if e, err := c.Get(ctx, "k"); err != nil || string(e.Value) != "v" {
		t.Errorf("get: %q, %v", e.Value, err)
	}
	c.Close()
	wait.Eventually(t, "the client's connection is closed", func() bool { return kv.Broker.NumClients() == before })
	if _, err := c.Watch(ctx, "k", WatchOptions{}); !errors.Is(err, ErrClientClosed) {
		t.Errorf("a closed client watches: %v", err)
	}
	if _, err := c.Put(ctx, "k", nil); !errors.Is(err, ErrClientClosed) {
		t.Errorf("put after Close: error is %v", err)
	}
}

// TestDialFails checks that the error names the URL without the password, and the reason, and
// that Dial returns at once when its context ends.
func TestDialFails(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	broker, stop := natstest.StartBroker(t)
	silent := faultnet.NewLink(t, broker.Addr().String())
	silent.Stall(faultnet.ToClient)
	defer silent.Resume(faultnet.ToClient)
	brief, cancel := context.WithCancelCause(ctx)
	enough := errors.New("enough")
	cancel(enough)
	if c, err := Dial(brief, silent.URL()); !errors.Is(err, enough) || c != nil {
		t.Errorf("canceled context: %v", err)
	}
	web := httptest.NewServer(http.NotFoundHandler())
	defer web.Close()
	if _, err := Dial(ctx, web.URL); err == nil || !strings.Contains(err.Error(), "NATS address, not its HTTP address") {
		t.Errorf("the address for HTTP: %v", err)
	}
	at := broker.Addr().String()
	stop()
	_, err := Dial(ctx, "nats://me:secret@"+at)
	if !errors.Is(err, nats.ErrNoServers) || !strings.Contains(err.Error(), at) || strings.Contains(err.Error(), "secret") {
		t.Errorf("no broker at that address: %v", err)
	}
	var none context.Context
	if _, err := Dial(none, at); err == nil || !strings.Contains(err.Error(), "context is nil") {
		t.Errorf("nil context: %v", err)
	}
}

// TestRequestWithoutLeader checks that a request ends with its context, as ErrUnavailable, if
// there is no leader.
func TestRequestWithoutLeader(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	c, err := Dial(natstest.Context(t), broker.ClientURL())
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	// The deadline may pass before an attempt is sent, or before the server reports that there are no responders.
	wait.Eventually(t, "a get fails with ErrUnavailable", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := c.Get(ctx, "k")
		if err == nil || errors.Is(err, ErrNotFound) {
			t.Fatalf("the error is %v; want ErrUnavailable", err)
		}
		return errors.Is(err, ErrUnavailable)
	})
	const want = "no node replies to kv.put.k; check that a quorum is running and that this NATS server has a route to the nodes; nothing has changed"
	wait.Eventually(t, "a put fails with ErrUnavailable and the text: "+want, func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		_, err := c.Put(ctx, "k", nil)
		return errors.Is(err, ErrUnavailable) && strings.Contains(err.Error(), want)
	})
}
