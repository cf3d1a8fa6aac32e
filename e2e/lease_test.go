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

// TestLeaseOfReleasedNode: a key can be held at a released node, without a warning. Before 0.3,
// nodes do not support renewals, so the key is put repeatedly, and a lock fails with an error that
// explains why.
func TestLeaseOfReleasedNode(t *testing.T) {
	t.Parallel()
	n := startProgram(t, released(t, "node"), t.TempDir())
	// A put comes after two failed renewals, so a third of the TTL must cover any stall of the
	// disk.
	const ttl = 12 * time.Second
	var said bytes.Buffer
	logger := slog.New(slog.NewTextHandler(&said, nil))
	connect := func(timeout time.Duration) *nats.Client {
		client, err := nats.NewClient(nats.ClientOptions{Conn: natstest.Connect(t, n.url, nats.ClientConn()...), Timeout: timeout, Logger: logger})
		if err != nil {
			t.Fatal(err)
		}
		return client
	}
	holder := connect(wait.Timeout)
	locker := connect(time.Second) // an unsupported renewal fails only at the timeout
	w, err := n.client().Watch(t.Context(), "held", nats.WatchOptions{})
	if err != nil {
		t.Fatal(err)
	}
	defer w.Stop()
	var holding sync.WaitGroup
	holding.Go(func() { holder.Hold(t.Context(), "held", nil, ttl) })
	wantPuts, wantLock := 3, error(&nats.Error{Code: nats.CodeOldMember})
	if release(t) >= v03 {
		wantPuts, wantLock = 1, nil
	}
	for puts := 0; puts < wantPuts; {
		u, err := w.Next(wait.Bounded(t))
		if err != nil || u.Kind == nats.Changed && u.Event.Op != fanout.Put {
			t.Fatalf("after %d puts, Next() = %+v, %v; want another put", puts, u, err)
		}
		if u.Kind == nats.Changed {
			puts++
		}
	}
	l, err := lock.Acquire(t.Context(), locker, "job", ttl)
	if !errors.Is(err, wantLock) {
		t.Errorf("a lock: %v; want %v", err, wantLock)
	}
	l.Release()
	locker.Close()
	holder.Close()
	holding.Wait()
	if said.Len() > 0 {
		t.Errorf("the client warns:\n%s", &said)
	}
}
