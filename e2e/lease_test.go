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
	"github.com/watchcast/watchcast/nats"
	"github.com/watchcast/watchcast/nats/lock"
)

// TestLeaseOfReleasedNode: a released node does not know renewals. A key can be held there, without a warning. A lock
// cannot, and its error tells why.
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
	for puts := 0; puts < 3; {
		u, err := w.Next(t.Context())
		if err != nil || u.Kind == nats.Changed && u.Event.Op != fanout.Put {
			t.Fatalf("%+v, %v", u, err)
		}
		if u.Kind == nats.Changed {
			puts++
		}
	}
	if _, err := lock.Acquire(t.Context(), client, "job", time.Second); !errors.Is(err, &nats.Error{Code: nats.CodeOldMember}) {
		t.Errorf("a lock: %v", err)
	}
	client.Close()
	holding.Wait()
	if said.Len() > 0 {
		t.Errorf("the client warns:\n%s", &said)
	}
}
