package fanout

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"sync/atomic"
	"time"
)

// Mirror is an in-memory copy of the keys that match a pattern, kept up to date automatically. It changes by
// whole revisions, so a reader never sees part of a batch. Any goroutine may call its methods. Readers take
// no lock and never block updates.
//
// Get one from a [Source], and call Close when it is no longer needed.
type Mirror struct {
	state atomic.Pointer[State]
	stale atomic.Pointer[error]
	end   context.CancelCauseFunc
	ended chan struct{} // closed when the feed has returned

	refresh atomic.Pointer[func()] // see [MirrorWriter.OnWait]

	mu        sync.Mutex
	moved     chan struct{} // closed by the next Commit; nil if nobody waits
	followers map[*mirrorFollower]struct{}
	err       error // why the mirror has ended; set before ended is closed
}

// Source is a store whose keys can be mirrored: a [Bus], a client of a cluster (nats.Client), an embedded
// node (node.Node), or your own state machine (raftwatch.Machine). Code that takes a Source can be tested
// with a Bus.
type Source interface {
	// Mirror returns a mirror of the keys that match pattern; see [CheckPattern]. It returns once the initial
	// keys are loaded. The context limits only that wait.
	Mirror(ctx context.Context, pattern string) (*Mirror, error)
}

// NewMirror returns a mirror that feed keeps up to date, once feed has called Commit for the first time. The
// context limits only that wait. NewMirror is for packages that implement a [Source].
//
// Feed must run until the mirror closes, and then return. If it returns earlier, the mirror closes with its
// error.
func NewMirror(ctx context.Context, feed func(context.Context, *MirrorWriter) error) (*Mirror, error) {
	if ctx == nil {
		return nil, fmt.Errorf("%w: the context is nil", ErrBadOption)
	}
	running, end := context.WithCancelCause(context.WithoutCancel(ctx))
	m := &Mirror{end: end, ended: make(chan struct{}), followers: make(map[*mirrorFollower]struct{})}
	w := &MirrorWriter{mirror: m, complete: make(chan struct{})}
	go func() {
		defer close(m.ended)
		err := feed(running, w)
		if running.Err() != nil || err == nil {
			err = ErrClosed
		}
		m.mu.Lock()
		m.err = err
		m.mu.Unlock()
	}()
	select {
	case <-w.complete:
		return m, nil
	case <-m.ended:
		return nil, m.err
	case <-ctx.Done():
		m.Close()
		if why := m.stale.Load(); why != nil {
			return nil, fmt.Errorf("%w: %w", *why, context.Cause(ctx))
		}
		return nil, context.Cause(ctx)
	}
}

// Get returns a copy of the value of key, or false if there is none.
func (m *Mirror) Get(key string) (value []byte, ok bool) { return m.State().Get(key) }

// State returns an immutable view of the keys at one revision. Use it for reads that must be consistent with
// each other.
func (m *Mirror) State() *State {
	if s := m.state.Load(); s != nil {
		return s
	}
	return new(State) // of the zero Mirror
}

// refreshTime is how long [Mirror.Wait] waits before it asks for the present revision.
const refreshTime = 20 * time.Millisecond

// Wait blocks until the mirror includes every change up to a revision, such as one returned by a write. If
// the pattern does not match that write, this takes about 20 ms. A stale mirror's revision may come from
// another cluster, so Wait then also waits for a reply from the current one. The error is the cause of ctx,
// or [Mirror.Err].
func (m *Mirror) Wait(ctx context.Context, revision uint64) error {
	if ctx == nil || m.end == nil {
		return fmt.Errorf("%w: Wait needs a context, and a mirror of a Source", ErrBadOption)
	}
	soon := time.NewTimer(refreshTime)
	defer soon.Stop()
	for heard := m.stale.Load() == nil; ; {
		m.mu.Lock()
		if heard && m.State().Revision() >= revision {
			m.mu.Unlock()
			return nil
		}
		if m.moved == nil {
			m.moved = make(chan struct{})
		}
		moved := m.moved
		m.mu.Unlock()
		select {
		case <-moved:
			heard = true
		case <-soon.C: // perhaps the write was of a key that the pattern does not match
			if ask := m.refresh.Load(); ask != nil {
				(*ask)()
				soon.Reset(10 * refreshTime)
			}
		case <-m.ended:
			return m.Err()
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// Stale returns nil if the mirror is up to date, and otherwise the reason that changes may be missing. The
// mirror catches up automatically unless it is closed.
func (m *Mirror) Stale() error {
	if err := m.Err(); err != nil {
		return err
	}
	if err := m.stale.Load(); err != nil {
		return *err
	}
	return nil
}

// Err returns nil while the mirror is running, [ErrClosed] after Close, or the error that stopped its source.
// The last state remains readable.
func (m *Mirror) Err() error {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.err
}

// Close stops the mirror. It is idempotent.
func (m *Mirror) Close() {
	if m == nil || m.end == nil {
		return
	}
	m.end(ErrClosed)
	<-m.ended
}

// Changes returns an iterator that first yields all keys, even if there are none, and then the changes, in
// whole revisions. A slow loop receives several revisions at a time, with only the last change to each key,
// so it always converges on the mirror's state and never blocks updates. Each element is in revision order
// and contains at most one event per key. Do not modify the events; see [Event].
//
// The loop ends when ctx is done or the mirror closes. Concurrent loops are independent.
func (m *Mirror) Changes(ctx context.Context) iter.Seq[[]*Event] {
	if ctx == nil {
		ctx = context.Background()
	}
	return func(yield func([]*Event) bool) {
		if m.end == nil || ctx.Err() != nil {
			return // the zero Mirror, or nobody wants changes any more
		}
		f, all := m.follow()
		defer m.unfollow(f)
		for yield(all) {
			for all = nil; len(all) == 0; all = f.take() { // the changes may have come with those before
				select {
				case <-f.news:
				case <-m.ended:
					if all = f.take(); len(all) > 0 {
						yield(all)
					}
					return
				case <-ctx.Done():
					return
				}
			}
		}
	}
}
