package raftwatch

import (
	"context"
	"fmt"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/keyhistory"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// store implements [service.Store] with the index. It supports only the leader's reads of the
// current state.
type store struct {
	index    *index
	registry *fanout.Registry
	raft     *raft.Raft
	proofs   *proofs
}

var (
	errWrite = &protocol.Error{Code: protocol.CodeBadRequest, Description: "these keys are read-only over NATS; use the application's API to change them"}
	// A self-healing watch fails with this error, instead of waiting forever for the state.
	errNoState   = &protocol.Error{Code: protocol.CodeBadRequest, Description: "this application has no state to read over NATS, only events; subscribe to them, or set raftwatch.Options.State in the application"}
	errNoHistory = &protocol.Error{Code: protocol.CodeGone, Description: "this store keeps no history"}
	errNoStale   = &protocol.Error{Code: protocol.CodeBadRequest, Description: "this store serves no stale reads; send a regular read"}
)

// Linearize proves that this node is still the leader by appending a barrier to the log.
// [raft.Raft.VerifyLeader] would append nothing, but it also counts responses from non-voters, and
// responses to heartbeats that were sent before the call.
func (s store) Linearize(ctx context.Context) error {
	if err := s.proofs.await(ctx, func() error { return barrier(ctx, s.raft, 1) }); err != nil {
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: fmt.Sprintf("this node is not the leader, or cannot confirm that it is: %v; retry", err)}
	}
	return nil
}

func (s store) Get(key string) (protocol.Entry, error) {
	filter, err := fanout.KeyFilter(key)
	if err != nil {
		return protocol.Entry{}, protocol.KeyError(err)
	}
	if s.index.state == nil {
		return protocol.Entry{}, errNoState
	}
	e, ok := s.index.view(filter).existing(filter, "")()
	if !ok {
		return protocol.Entry{}, &protocol.Error{Code: protocol.CodeNotFound, Description: fmt.Sprintf("there is no key %q", key)}
	}
	return protocol.Entry{Value: e.value, Revision: e.revision}, nil
}

func (s store) Applied() uint64 { return s.index.revision() }

func (s store) Revision() (uint64, error) { return s.Applied(), nil }

func (s store) List(filter fanout.Filter) (service.Listing, error) {
	if s.index.state == nil {
		return service.Listing{}, errNoState
	}
	held, v := s.index.replacedSince(), s.index.view(filter)
	l := service.Listing{Revision: v.revision, Next: changes(v.existing(filter, "")), Held: held}
	if _, one := filter.Key(); !one { // the view of a single key holds no others to continue with
		l.After = func(filter fanout.Filter, key string) func() (protocol.Change, bool) {
			return changes(v.existing(filter, key))
		}
	}
	return l, nil
}

func (s store) Since(filter fanout.Filter, revision uint64) (service.Listing, error) {
	if s.index.state == nil {
		return service.Listing{}, errNoState
	}
	held, v := s.index.replacedSince(), s.index.view(filter)
	next, known := v.since(filter, revision)
	if !known {
		return service.Listing{}, &protocol.GoneError{
			Description: fmt.Sprintf("the changes since revision %d are not known, only those since revisions %d to %d; list the keys instead", revision, v.oldest, v.revision),
			Oldest:      v.oldest,
		}
	}
	return service.Listing{Revision: v.revision, Next: changes(next), Held: held}, nil
}

func (s store) Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error) {
	w, err := s.registry.Watch(ctx, pattern, opts...)
	if err != nil {
		return nil, &protocol.Error{Code: protocol.CodeUnavailable, Description: err.Error()}
	}
	return w, nil
}

// changes converts entries to their wire form.
func changes(next func() (entry, bool)) func() (protocol.Change, bool) {
	return func() (protocol.Change, bool) {
		e, ok := next()
		if !ok {
			return protocol.Change{}, false
		}
		return protocol.ChangeOf(e.event()), true
	}
}

// The remaining methods are unsupported.

func (store) Propose(_ service.Write, started func(service.Pending, error)) { started(nil, errWrite) }

func (store) Publishes() service.Backlog { return service.NoBacklog }

func (store) Apply(context.Context, service.Write) (uint64, error) { return 0, errWrite }

func (store) CheckWritable() error { return errWrite }

func (store) Await(context.Context, uint64) error { return errNoStale }

func (store) CheckLag(uint64) error { return errNoStale }

func (store) History(string) ([]keyhistory.Version, error) { return nil, errNoHistory }

func (store) GetAt(string, uint64) (protocol.Entry, error) { return protocol.Entry{}, errNoHistory }

func (store) HistorySince(fanout.Filter, uint64) (service.Listing, error) {
	return service.Listing{}, errNoHistory
}

func (store) Timeline(service.TimelineRequest, func(func()) error) (protocol.Timeline, error) {
	return protocol.Timeline{}, errNoHistory
}
