package nats

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
)

// TestClientOptions checks that invalid options are refused with an error that names them. For
// example, a write that is sent again after its id was forgotten could take effect twice.
func TestClientOptions(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	conn := natstest.Dial(t, broker.ClientURL(), ClientConn()...)
	for _, c := range []struct {
		o    ClientOptions
		says []string // parts of the error; none if the options are valid
	}{
		{ClientOptions{}, []string{"ClientOptions.Conn"}},
		{ClientOptions{Conn: conn, Timeout: -1}, []string{"ClientOptions.Timeout", "-1ns", "positive duration"}},
		{ClientOptions{Conn: conn, Timeout: maxRetry + 1}, []string{"ClientOptions.Timeout", "4m0.000000001s", "at most 4m0s"}},
		{ClientOptions{Conn: conn, Timeout: maxRetry}, nil},
		{ClientOptions{Conn: conn, Verify: time.Second - 1}, []string{"ClientOptions.Verify", "999.999999ms", "1s or more"}},
		{ClientOptions{Conn: conn}, nil},
	} {
		client, err := NewClient(c.o)
		if err == nil {
			client.Close()
		}
		if c.says == nil && err != nil || c.says != nil && !errors.Is(err, fanout.ErrBadOption) {
			t.Errorf("%+v: error is %v", c.o, err)
			continue
		}
		for _, part := range c.says {
			if !strings.Contains(err.Error(), part) {
				t.Errorf("%+v: the error is %q, without %q", c.o, err, part)
			}
		}
	}
}

// TestConnectionOptions: a client works with a connection that lacks the options of ClientConn, and logs what
// is wrong with it.
func TestConnectionOptions(t *testing.T) {
	t.Parallel()
	broker, _ := natstest.StartBroker(t)
	for name, c := range map[string]struct {
		options  []nats.Option
		warnings []string
	}{
		"with ClientConn":    {ClientConn(), nil},
		"without ClientConn": {[]nats.Option{nats.MaxReconnects(60)}, []string{"take effect twice", "closes permanently"}},
	} {
		var log bytes.Buffer
		client, err := NewClient(ClientOptions{Conn: natstest.Dial(t, broker.ClientURL(), c.options...), Logger: slog.New(slog.NewTextHandler(&log, nil))})
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		client.Close()
		if got := strings.Count(log.String(), "ClientConn"); got != len(c.warnings) {
			t.Errorf("%s: %d warnings: %s", name, got, &log)
		}
		for _, warning := range c.warnings {
			if !strings.Contains(log.String(), warning) {
				t.Errorf("%s: no warning with %q: %s", name, warning, &log)
			}
		}
	}
}

// TestClientCloses checks that Close may be called several times, also concurrently. It needs
// the race detector.
func TestClientCloses(t *testing.T) {
	t.Parallel()
	ctx := natstest.Context(t)
	c, _ := forUser(t, []string{">"}, []string{">"})
	w, err := c.Watch(ctx, ">", WatchOptions{Raw: true})
	if err != nil {
		t.Fatal(err)
	}
	var closing sync.WaitGroup
	for range 4 {
		closing.Go(c.Close)
	}
	closing.Wait()
	if _, err := w.Next(ctx); !errors.Is(err, ErrClientClosed) {
		t.Errorf("the watch has ended with %v", err)
	}
}
