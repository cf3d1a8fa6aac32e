package node

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/server/service"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/cluster/reads"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/http/kvapi"
)

// store implements [service.Store] for requests over NATS and HTTP. With a leaderTerm it is the
// leader's store, which accepts proposals and knows exact TTLs. Without one it is the local state
// of any node. All its errors carry protocol codes.
type store struct {
	node         *Node
	term         *leaderTerm
	estimatesTTL bool // reports TTLs without a term, from the time of the last applied command
}

func (s store) Propose(w service.Write, started func(service.Pending, error)) {
	c := commandFor(w)
	if err := s.term.proposer.SetWindow(&c, w.Window); err != nil {
		started(nil, errs.ToProtocol(err))
		return
	}
	s.term.proposer.Start(w.Sender, c, started)
}

func (s store) Publishes() service.Backlog { return s.term.proposer.Publishes() }

// Apply needs no term, because it waits for a leader. A follower returns [kvapi.ErrElsewhere].
func (s store) Apply(ctx context.Context, w service.Write) (uint64, error) {
	t, err := s.node.awaitLeadership(ctx)
	if err != nil {
		return 0, elsewhere(err)
	}
	c := commandFor(w)
	if err := t.proposer.SetWindow(&c, w.Window); err != nil {
		return 0, errs.ToProtocol(err)
	}
	revision, err := t.proposer.Write(ctx, w.Sender, c)
	if errors.Is(err, fsm.ErrRequestReused) {
		return 0, errors.Join(errs.ToProtocol(err), kvapi.ErrReused)
	}
	return revision, elsewhere(err)
}

func (s store) CheckWritable() error { return nil }

func (s store) Linearize(ctx context.Context) error {
	if s.term != nil {
		return errs.ToProtocol(s.node.reads.ConfirmLeadership(ctx))
	}
	return errs.ToProtocol(s.node.reads.Linearize(ctx))
}

func (s store) Applied() uint64 { return s.node.machine.Revision() }

func (s store) Await(ctx context.Context, revision uint64) error {
	return s.node.machine.Await(ctx, revision)
}

// CheckLag returns an error if the node is unhealthy and lacks a revision, where 0 stands for the
// last published one. The [service.Replica] then rejects a verification instead of waiting.
func (s store) CheckLag(revision uint64) error {
	if v := s.node.health.Verdict(); (v.Stale || v.Disk) && s.Applied() < cmp.Or(revision, s.node.publishing.PublishedRevision()) {
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: "use another node: " + v.Problem}
	}
	return nil
}

// readState calls get, unless a recovery or a restore makes the state unreadable.
func readState[T any](s store, get func() (T, error)) (v T, err error) {
	if s.term != nil {
		v, err = reads.UnlessRestoring(s.node.reads, get)
	} else if err = s.node.reads.RecoveryErr(); err == nil {
		v, err = get()
	}
	return v, errs.ToProtocol(err)
}

func (s store) Get(key string) (protocol.Entry, error) {
	return readState(s, func() (protocol.Entry, error) {
		e, err := s.node.machine.Get(key)
		return protocol.Entry{Value: e.Value, Revision: e.Revision, TTL: s.ttl(e), Form: e.Form()}, err
	})
}

func (s store) Revision() (uint64, error) {
	return readState(s, func() (uint64, error) { return s.Applied(), nil })
}

func (s store) List(filter fanout.Filter) (service.Listing, error) {
	return readState(s, func() (service.Listing, error) {
		held := s.held()
		all := s.node.machine.List(filter)
		listing := service.Listing{Revision: all.Revision, Next: s.nextEntry(all), Held: held}
		if _, one := filter.Key(); !one { // a single key is looked up, and needs no After
			listing.After = func(filter fanout.Filter, key string) func() (protocol.Change, bool) {
				return s.nextEntry(all.After(filter, key))
			}
		}
		return listing, nil
	})
}

// nextEntry returns the Next function of a [service.Listing] for l.
func (s store) nextEntry(l fsm.Listing) func() (protocol.Change, bool) {
	return func() (protocol.Change, bool) {
		e, ok := l.Next()
		if e.Key == "" { // a pause, or the end
			return protocol.Change{}, ok
		}
		return s.change(fsm.KeyChange{Op: fanout.Put, Entry: e}), true
	}
}

func (s store) Since(filter fanout.Filter, revision uint64) (service.Listing, error) {
	l, err := s.listChanges(func() (fsm.Changes, error) { return s.node.machine.Since(filter, revision) })
	return l, s.withRestoreTime(err)
}

// listChanges returns the changes that search finds as a listing.
func (s store) listChanges(search func() (fsm.Changes, error)) (service.Listing, error) {
	return readState(s, func() (service.Listing, error) {
		held := s.held()
		changes, err := search()
		next := func() (protocol.Change, bool) {
			c, ok := changes.Next()
			return s.change(c), ok
		}
		return service.Listing{Revision: changes.Revision, Next: next, Held: held}, err
	})
}

func (s store) Replay(filter fanout.Filter, after, through uint64, pause func() error, visit func(*fanout.Event) error) error {
	err := s.node.machine.Replay(filter, after, through, pause, visit)
	return s.withRestoreTime(errs.ToProtocol(err))
}

func (s store) EventsAfter(revision uint64) int {
	return fanout.Internal(private.Key{}).EventsAfter(s.node.ring, revision)
}

func (s store) Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error) {
	return webKeys{node: s.node}.Watch(ctx, pattern, opts...)
}

func (s store) withRestoreTime(err error) error {
	if gone, ok := errors.AsType[*protocol.GoneError](err); ok {
		gone.Restored = s.node.machine.RestoreTime()
	}
	return err
}

// initialState is [fsm.FSM.State], once the node has a state that it may hand out.
func (n *Node) initialState(filter fanout.Filter) (fanout.Snapshot, error) {
	if err := n.reads.InitialStateErr(); err != nil {
		return fanout.Snapshot{}, err
	}
	return n.machine.State(filter)
}

// held returns the Held function for a listing that is about to be created. It reports how many
// bytes of overwritten values the listing pins in memory.
func (s store) held() func() uint64 {
	before := s.node.machine.Replaced()
	return func() uint64 { return s.node.machine.Replaced() - before }
}

func (s store) change(c fsm.KeyChange) protocol.Change {
	change := protocol.ChangeOf(c.Event())
	change.TTL = s.ttl(c.Entry)
	return change
}

// ttl returns an entry's remaining TTL. Only the leader has the cluster's clock, so other nodes
// return 0 or an estimate.
func (s store) ttl(e fsm.Entry) time.Duration {
	switch {
	case e.Expires == 0:
	case s.term != nil:
		return max(e.Expires-s.term.proposer.Time(), 1)
	case s.estimatesTTL:
		return max(e.Expires-s.node.machine.Time(), 1)
	}
	return 0
}

// The following methods serve key history.

func (s store) History(key string) ([]fsm.Version, error) {
	return readState(s, func() ([]fsm.Version, error) { return s.node.machine.History(key) })
}

func (s store) GetAt(key string, revision uint64) (protocol.Entry, error) {
	return readState(s, func() (protocol.Entry, error) {
		e, err := s.node.machine.GetAt(key, revision)
		return protocol.Entry{Value: e.Value, Revision: e.Revision, Form: e.Form()}, err
	})
}

func (s store) HistorySince(filter fanout.Filter, revision uint64) (service.Listing, error) {
	return s.listChanges(func() (fsm.Changes, error) { return s.node.machine.HistorySince(filter, revision) })
}
