package follow

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/kv/clusterid"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// The approximate memory of a waiting request, of a poll with its goroutine and its watcher, and of
	// each token in its patterns.
	waiterBytes = 512
	pollBytes   = 12 << 10
	tokenBytes  = 512
	// Waiting requests may take this share of the memory, up to maxMemory.
	memoryShare = 8
	maxMemory   = 1 << 30
	// Idle polls leave this share of that, so that every request is read, and gets the changes that it lacks.
	readingShare = 16
)

// Store holds the keys. Apart from State, its methods are those of service.Store.
type Store interface {
	Linearize(ctx context.Context) error
	Await(ctx context.Context, revision uint64) error
	Applied() uint64
	Revision() (uint64, error)
	// State returns the current values of the keys that match filter.
	State(filter fanout.Filter) (State, error)
	Replay(filter fanout.Filter, after, through uint64, pause func() error, visit func(*fanout.Event) error) error
	EventsAfter(revision uint64) int
	Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error)
}

// State is the values of some keys at one revision.
type State struct {
	Revision uint64
	// After returns an iterator over the entries after a key, in key order. It may also return earlier
	// ones, and a zero entry as a pause; see package scan. The state of a single key can be read only once.
	After func(key string) (next func() (protocol.Change, bool))
}

// Request is a follow request whose headers have been parsed.
type Request struct {
	Query
	Wait   time.Duration // if there is nothing to send
	Caller Caller
}

// Query is what the reply to a request depends on, besides the state.
type Query struct {
	Patterns string // one per line
	Position string // as the client sent it; empty to start with the current values
	Prev     bool   // the reply includes previous values
	MaxBytes int    // of a reply with several entries
}

// Caller is where the reply to a request goes. Its methods must not block or keep their arguments.
type Caller interface {
	// Send fails with [nats.ErrMaxPayload] if the NATS server would not accept the message.
	Send(header nats.Header, data []byte) error
	Fail(err error)
	// Bytes returns the memory that the client can make the Caller hold.
	Bytes() int
}

// Options configures a [Server]. Only LinkIsFull may be nil.
type Options struct {
	Store      Store
	Leader     bool          // the first values must include every acknowledged write
	Cluster    func() string // returns the cluster's ID
	MaxPayload func() int64  // of the NATS server
	Memory     int64         // that the process may use
	LinkIsFull func() bool
	ErrStopped error // the reply to the requests that wait at the stop, and to later ones
}

// Server serves the follow requests for one store. Create one with [Hub.NewServer].
type Server struct {
	Options
	hub *Hub

	accepted atomic.Uint64 // counts the requests
	proofMu  sync.Mutex
	proof    proof // the one that began last

	running context.Context
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

// NewServer returns a server that accepts requests until [Server.Stop] is called.
func (h *Hub) NewServer(o Options) *Server {
	s := &Server{Options: o, hub: h}
	s.running, s.cancel = context.WithCancel(context.Background())
	return s
}

// Stop rejects the waiting requests and all later ones.
func (s *Server) Stop() {
	s.hub.mu.Lock()
	s.cancel()
	s.hub.mu.Unlock()
	s.wg.Wait()
}

// Accept adds a request to its poll, or rejects it. It does not block.
func (s *Server) Accept(r Request) {
	now := time.Now()
	w := waiter{Caller: r.Caller, number: s.accepted.Add(1), arrived: now, deadline: sharedDeadline(now, r.Wait), overdue: now.Add(r.Wait + grace)}
	if err := s.join(pollKey{s, r.Query}, w); err != nil {
		s.Reject(r.Caller, err)
	}
}

// Reject replies to a request with an error, and counts it.
func (s *Server) Reject(c Caller, err error) {
	s.hub.rejections.Add(1)
	c.Fail(err)
}

// sharedDeadline ends a wait up to an eighth early, on a tick, so that idle requests share their
// wake-ups and their proofs of leadership.
func sharedDeadline(now time.Time, wait time.Duration) time.Time {
	tick := 2 * time.Second
	for tick > max(wait/8, 1) {
		tick /= 2
	}
	return timing.LastTick(now.Add(wait), tick)
}

// memoryLimits returns the bytes for all requests, and for the idle ones.
func (s *Server) memoryLimits() (all, idle int64) {
	all = min(s.Memory/memoryShare, maxMemory)
	return all, all - all/readingShare
}

func (s *Server) hasRoomToWait() bool {
	_, limit := s.memoryLimits()
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	return s.hub.bytes <= limit
}

var errNoRoom = &protocol.Error{Code: protocol.CodeBusy, Description: "the waiting follow requests have used up their share of this node's memory; retry later"}

func (s *Server) join(key pollKey, w waiter) error {
	h := s.hub
	limit, idleLimit := s.memoryLimits()
	h.mu.Lock()
	defer h.mu.Unlock()
	p, bytes := h.polls[key], w.bytes()
	if p == nil {
		bytes += key.bytes()
	}
	if p != nil && p.watchers != nil { // it has nothing to send
		limit = idleLimit
	}
	switch {
	case s.running.Err() != nil:
		return s.ErrStopped
	case bytes > idleLimit:
		why := fmt.Sprintf("these patterns would take %d kB while the request waits, and this node has %d kB for all follow requests; use fewer or shorter patterns", bytes/1000, idleLimit/1000)
		return &protocol.Error{Code: protocol.CodeTooLarge, Description: why}
	case h.bytes+bytes > limit:
		return errNoRoom
	case p == nil:
		p = &poll{Server: s, key: key, wake: make(chan struct{}, 1)}
		h.polls[key] = p
		s.wg.Go(p.run)
	}
	h.bytes += bytes
	h.waiting.Add(1)
	p.arrivals = append(p.arrivals, w)
	if w.deadline.Before(p.sleepsUntil) {
		timing.Wake(p.wake)
	}
	return nil
}

// cluster returns the cluster's ID as a position has it. A header loses the space at the end of a position,
// which raftwatch's cluster names can put there.
func (s *Server) cluster() string { return strings.TrimSpace(clusterid.At(0, s.Cluster()).Cluster) }

// pollKey identifies the requests that get the same reply.
type pollKey struct {
	server *Server
	Query
}

func (k pollKey) bytes() int64 {
	tokens := strings.Count(k.Patterns, ".") + strings.Count(k.Patterns, "\n")
	return int64(pollBytes + tokens*tokenBytes + 4*(len(k.Patterns)+len(k.Position)))
}
