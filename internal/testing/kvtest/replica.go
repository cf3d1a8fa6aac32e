package kvtest

import (
	"context"
	"sync"
	"testing"

	"github.com/nats-io/nats-server/v2/server"

	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/testing/natstest"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// ReplicaBackend is a state whose revision the test sets.
type ReplicaBackend struct {
	*Backend
	mu      sync.Mutex
	applied uint64
	changed chan struct{}
	Waiting chan struct{} // receives a value for each call of Await that has to wait
}

// NewReplicaBackend returns a ReplicaBackend that contains k=v at revision 1 and has reached
// revision 0.
func NewReplicaBackend() *ReplicaBackend {
	b := &ReplicaBackend{Backend: NewBackend(), changed: make(chan struct{}), Waiting: make(chan struct{}, 2*service.MaxAwaiting)}
	b.Entries["k"] = protocol.Entry{Value: []byte("v"), Revision: 1}
	return b
}

// Reach sets the revision that the state has reached.
func (b *ReplicaBackend) Reach(revision uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.applied = revision
	close(b.changed)
	b.changed = make(chan struct{})
}

// Applied returns the revision that the state has reached.
func (b *ReplicaBackend) Applied() uint64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.applied
}

// Revision returns the revision that the state has reached.
func (b *ReplicaBackend) Revision() (uint64, error) { return b.Applied(), nil }

// Await waits until the state has reached revision.
func (b *ReplicaBackend) Await(ctx context.Context, revision uint64) error {
	for first := true; ; first = false {
		b.mu.Lock()
		applied, changed := b.applied, b.changed
		b.mu.Unlock()
		if applied >= revision {
			return nil
		}
		if first {
			b.Waiting <- struct{}{}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// StartReplica starts a replica over b that runs until the test ends.
func StartReplica(t *testing.T, broker *server.Server, b service.Store) *service.Replica {
	t.Helper()
	r, err := service.StartReplica(b, service.Options{Conn: natstest.Dial(t, "", protocol.InProcess(broker)), Version: "1.2.3"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Stop)
	return r
}
