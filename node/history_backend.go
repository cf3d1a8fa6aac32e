package node

import (
	"context"
	"errors"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/service"
	"github.com/watchcast/watchcast/node/internal/kvapi"
)

// This file serves the history over NATS and HTTP.

var _ service.Historian = backend{}

func (b backend) History(key string) ([]protocol.Version, error) {
	return readState(b, func() ([]protocol.Version, error) {
		stored, err := b.node.machine.History(key)
		versions := make([]protocol.Version, len(stored))
		for i, v := range stored {
			versions[i] = protocol.Version{Kind: protocol.VersionKind(v.Kind.String()), Value: v.Value, Revision: v.Revision, Time: v.Time, Author: protocol.Author(v.Author)}
		}
		return versions, err
	})
}

func (b backend) GetAt(key string, revision uint64) (protocol.Entry, error) {
	return readState(b, func() (protocol.Entry, error) {
		e, err := b.node.machine.GetAt(key, revision)
		return protocol.Entry{Value: e.Value, Revision: e.Revision}, err
	})
}

func (b backend) HistorySince(filter fanout.Filter, revision uint64) (service.Listing, error) {
	return readState(b, func() (service.Listing, error) {
		held := b.held()
		changes, err := b.node.machine.HistorySince(filter, revision)
		return service.Listing{Revision: changes.Revision, Next: each(changes.All(), b.change), Held: held}, err
	})
}

func (s webKeys) Historian(ctx context.Context, stale bool) (service.Historian, error) {
	b, err := s.state(ctx, stale)
	return b, s.unlessOldLeader(ctx, err)
}

func (s webKeys) Retention(ctx context.Context) (kvapi.Retention, error) {
	_, err := s.state(ctx, false)
	return kvapi.Retention(s.node.historyStatus()), s.unlessOldLeader(ctx, err)
}

func (s webKeys) SetRetention(ctx context.Context, r kvapi.Retention) (kvapi.Retention, error) {
	err := s.node.members.AwaitCluster(ctx)
	switch {
	case err != nil:
	case r.Enabled:
		err = s.node.EnableHistory(ctx, fsm.HistoryLimits{Versions: r.Versions, MaxBytes: r.MaxBytes})
	default:
		err = s.node.DisableHistory(ctx)
	}
	return kvapi.Retention(s.node.historyStatus()), s.unlessOldLeader(ctx, elsewhere(err))
}

// unlessOldLeader keeps a request from being forwarded to a leader that may lack the route, whose 404 would
// read as a missing key.
func (s webKeys) unlessOldLeader(ctx context.Context, err error) error {
	if errors.Is(err, kvapi.ErrElsewhere) && s.node.machine.Format() < fsm.HistoryFormat {
		if old := s.node.members.AllKnow(ctx, fsm.HistoryFormat); old != nil {
			return serviceError(old)
		}
	}
	return err
}
