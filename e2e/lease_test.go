//go:build released

package e2e

import (
	"bytes"
	"errors"
	"log/slog"
	"sync"
	"testing"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/testing/wait"
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// TestLeaseOfReleasedNode: a key can be held at a released node, without a warning. Before 0.3, nodes do not support
// renewals, so the key is put repeatedly, and a lock fails with an error that explains why.
func TestLeaseOfReleasedNode(t *testing.T) {
	t.Parallel()
	n := startProgram(t, released(t, "node"), t.TempDir())
	var said bytes.Buffer
	client, err := nats.NewClient(nats.ClientOptions{Conn: natstest.Connect(t, n.url, nats.ClientConn()...), Timeout: time.Second, Logger: slog.New(slog.NewTextHandler(&said, nil))})
	if err != nil {
		t.Fatal(err)
	}
	w, err := n.client().Watch(t.Context(), "held", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	var holding sync.WaitGroup
	holding.Go(func() { client.Hold(t.Context(), "held", nil, time.Second) })
	wantPuts, wantLock := 3, error(&nats.Error{Code: nats.CodeOldMember})
	if release(t) >= v03 {
		wantPuts, wantLock = 1, nil
	}
	for puts := 0; puts < wantPuts; {
		u, err := w.Next(wait.Bounded(t))
		if err != nil || u.Kind == nats.Changed && u.Event.Op != fanout.Put {
			t.Fatalf("%+v, %v", u, err)
		}
		if u.Kind == nats.Changed {
			puts++
		}
	}
	l, err := lock.Acquire(t.Context(), client, "job", time.Second)
	if !errors.Is(err, wantLock) {
		t.Errorf("a lock: %v; want %v", err, wantLock)
	}
	l.Release()
	client.Close()
	holding.Wait()
	if said.Len() > 0 {
		t.Errorf("the client warns:\n%s", &said)
	}
}
