package kvtest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Backend implements [service.Store] with a map. Writes take effect immediately, but their
// results can be delayed.
type Backend struct {
	service.Store // nil: there is no history, and only a ReplicaBackend can await a revision

	Mu       sync.Mutex
	Newest   uint64 // revision of the last change
	Entries  map[string]protocol.Entry
	calls    []string // operation and key of each write, in the order of arrival
	Requests []string // request IDs of the writes
	proofs   int      // number of calls of Linearize

	Results  chan struct{} // if not nil, results of writes wait until it is closed
	Proof    chan error    // if not nil, Linearize receives its result from it
	Entered  chan struct{} // if not nil, Linearize sends to it when it is called
	Accept   chan struct{} // if not nil, Write receives from it before it applies a put
	Refuse   error         // if not nil, the result of all writes and reads
	Oldest   uint64        // lowest revision that Since accepts
	Churned  string        // if not empty, Oldest applies only to filters that have a pattern with this prefix
	Listed   int           // number of calls of List and Since
	NoResume bool          // lists cannot be resumed
	Resumed  atomic.Int64  // number of lists that were resumed after a key
	Scanning atomic.Bool   // lists of the pattern [Scan] only pause
	Sent     atomic.Int64  // number of entries that were read from lists
}

// NewBackend returns an empty Backend.
func NewBackend() *Backend { return &Backend{Entries: make(map[string]protocol.Entry)} }

type mapPending struct {
	applied  chan struct{}
	revision uint64
	err      error
}

func (p mapPending) Wait() (uint64, error) {
	if p.applied != nil {
		<-p.applied
	}
	return p.revision, p.err
}

// Propose starts the write at once.
func (b *Backend) Propose(w service.Write, started func(service.Pending, error)) {
	started(b.start(w), nil)
}

func (b *Backend) start(w service.Write) service.Pending {
	if w.Batch != nil {
		return b.Batch(w.Batch, w.RequestID)
	}
	return b.Write(w.Operation, w.RequestID)
}

// Publishes reports that none is waiting.
func (b *Backend) Publishes() service.Backlog { return service.NoBacklog }

// Apply starts the write, and waits for its result.
func (b *Backend) Apply(_ context.Context, w service.Write) (uint64, error) {
	return b.start(w).Wait()
}

// CheckWritable returns nil.
func (b *Backend) CheckWritable() error { return nil }

// Write applies a batch of one operation.
func (b *Backend) Write(o protocol.Operation, requestID string) service.Pending {
	if b.Accept != nil && !o.Delete {
		<-b.Accept
	}
	return b.Batch([]protocol.Operation{o}, requestID)
}

// Batch applies all operations, or none if a condition does not hold.
func (b *Backend) Batch(operations []protocol.Operation, requestID string) service.Pending {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	p := mapPending{applied: b.Results, err: b.Refuse}
	b.Requests = append(b.Requests, requestID)
	for _, o := range operations {
		op := "put"
		if o.Delete {
			op = "delete"
		}
		b.calls = append(b.calls, op+" "+o.Key)
		old, ok := b.Entries[o.Key]
		switch {
		case p.err != nil:
		case o.IfRevision != nil && old.Revision != *o.IfRevision:
			p.err = &protocol.ConflictError{Description: fmt.Sprintf("%s is at revision %d", o.Key, old.Revision), Revision: old.Revision}
		case o.Delete && !ok:
			p.err = &protocol.Error{Code: protocol.CodeNotFound, Description: "there is no such key"}
		}
	}
	if p.err != nil {
		return p
	}
	b.Newest++
	p.revision = b.Newest
	for _, o := range operations {
		if o.Delete {
			delete(b.Entries, o.Key)
		} else {
			b.Entries[o.Key] = protocol.Entry{Value: o.Value, Revision: b.Newest, TTL: o.TTL}
		}
	}
	return p
}

// Linearize succeeds immediately, unless Proof is set.
func (b *Backend) Linearize(ctx context.Context) error {
	b.Mu.Lock()
	b.proofs++
	b.Mu.Unlock()
	if b.Entered != nil {
		b.Entered <- struct{}{}
	}
	if b.Proof == nil {
		return nil
	}
	select {
	case err := <-b.Proof:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Get returns the entry of a key.
func (b *Backend) Get(key string) (protocol.Entry, error) {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	if b.Refuse != nil {
		return protocol.Entry{}, b.Refuse
	}
	e, ok := b.Entries[key]
	if !ok {
		return protocol.Entry{}, &protocol.Error{Code: protocol.CodeNotFound, Description: "there is no such key"}
	}
	return e, nil
}

// Writes returns the operation and key of each write that was requested.
func (b *Backend) Writes() []string {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	return slices.Clone(b.calls)
}

// Count returns how many writes and proofs of leadership were requested.
func (b *Backend) Count() (writes, proofs int) {
	b.Mu.Lock()
	defer b.Mu.Unlock()
	return len(b.calls), b.proofs
}

// CheckLag returns nil.
func (b *Backend) CheckLag(uint64) error { return nil }

// Watch is unsupported.
func (b *Backend) Watch(context.Context, string, ...fanout.WatchOption) (*fanout.Watcher, error) {
	return nil, &protocol.Error{Code: protocol.CodeBadRequest, Description: "this store has no events"}
}

// Replay is unsupported.
func (b *Backend) Replay(fanout.Filter, uint64, uint64, func() error, func(*fanout.Event) error) error {
	return &protocol.Error{Code: protocol.CodeBadRequest, Description: "this store cannot replay changes"}
}

// EventsAfter returns 0, because a Backend has no events.
func (*Backend) EventsAfter(uint64) int { return 0 }

// Clock implements [service.Store]. A Backend has no clock, and ignores windows.
func (*Backend) Clock() (protocol.Reading, bool) { return protocol.Reading{}, false }
