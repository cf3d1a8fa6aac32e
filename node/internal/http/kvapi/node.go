package kvapi

import (
	"context"
	"errors"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Consistency is how current the state must be that a request reads.
type Consistency int

const (
	// Local is whatever this node has.
	Local Consistency = iota
	// CaughtUp includes every write that was acknowledged before the request. A follower catches up
	// and serves it, which keeps bulk reads away from the leader.
	CaughtUp
	// Leader is as current as CaughtUp, but a follower returns [ErrElsewhere].
	Leader
)

// unlessStale returns c, or Local for a stale read.
func (c Consistency) unlessStale(stale bool) Consistency {
	if stale {
		return Local
	}
	return c
}

// Node is the node that a [Handler] serves. Its errors are [*protocol.Error] or [ErrElsewhere].
type Node interface {
	// Store returns the keys, once they are as current as needed. On a follower, its Apply returns
	// [ErrElsewhere]. For a different write with a known request ID, it returns [ErrReused].
	Store(ctx context.Context, need Consistency) (service.Store, error)
	// GetAtFollower reads a key as with [CaughtUp], and returns the leader's [protocol.HeaderClock]
	// or "" with it. It returns [ErrElsewhere] if the leader's response would be sooner or more exact.
	GetAtFollower(ctx context.Context, key string) (_ protocol.Entry, clock string, _ error)
	// Outline is like Store, and returns the keys as a tree.
	Outline(ctx context.Context, need Consistency) (fsm.Outline, error)
	// Retention returns the history settings, and SetRetention changes them and returns the result.
	// A zero limit keeps its current value, and Bytes is ignored.
	Retention(ctx context.Context) (fsm.HistoryStatus, error)
	SetRetention(ctx context.Context, r fsm.HistoryStatus) (fsm.HistoryStatus, error)
	// Watch registers a watcher at this node.
	Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error)
	// CatchUp waits until this node has every write that was acknowledged before the call, or is
	// [Node.Stale].
	CatchUp(ctx context.Context) error
	// Ahead reports whether the cluster has not reached a revision yet. Without a leader it cannot
	// tell, and returns false.
	Ahead(ctx context.Context, revision uint64) bool
	// Gone returns an error if a watch that started at the given time should move to another node,
	// for example because this one was removed and will receive no more changes.
	Gone(began time.Time) error
	// Stale reports whether the node may be missing changes, because it has no leader or lags
	// behind it.
	Stale() bool
	// MaxBody returns the limit for the body of a request, in bytes.
	MaxBody() int
	// Cluster returns the cluster's ID. On a node that has just started it waits briefly, and fails
	// if the node still has no data.
	Cluster(ctx context.Context) (string, error)
}

// ErrElsewhere is returned by a follower for a request that only the leader can serve.
var ErrElsewhere = errors.New("another node is the leader")

// apply performs a write.
func (h *Handler) apply(ctx context.Context, w service.Write) (revision uint64, err error) {
	store, err := h.node.Store(ctx, Local)
	if err != nil {
		return 0, err
	}
	return store.Apply(ctx, w)
}
