package watch

import (
	"context"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats"
)

// watchSet runs a watch for each pattern, and sends the updates of all to one channel. Each watch has a
// goroutine; stop waits for them.
type watchSet struct {
	watches []*nats.Watch
	updates chan update
	failed  chan error
	cancel  context.CancelFunc
	wg      sync.WaitGroup
}

// update is an update with the number of its watch.
type update struct {
	nats.Update
	watch int
}

// startWatches watches patterns. If since is nil, it begins with the current values. Otherwise it begins with
// the changes after revision *since.
func startWatches(ctx context.Context, client *nats.Client, patterns []string, since *uint64, o nats.WatchOptions) (_ *watchSet, err error) {
	ctx, cancel := context.WithCancel(ctx)
	f := &watchSet{updates: make(chan update), failed: make(chan error, len(patterns)), cancel: cancel}
	defer func() {
		if err != nil {
			f.stop()
		}
	}()
	var before []fanout.Filter
	for i, pattern := range patterns {
		w, err := client.Watch(ctx, pattern, o)
		if err != nil {
			return nil, err
		}
		f.watches = append(f.watches, w)
		p := &forwarder{watchSet: f, watch: w, number: i, before: before[:i:i]}
		if since != nil {
			p.changes = func() (*nats.Changes, error) { return client.Since(ctx, pattern, *since) }
		}
		f.wg.Go(func() { f.failed <- p.run(ctx) })
		filter, err := fanout.PatternFilter(pattern)
		if err != nil {
			return nil, err
		}
		before = append(before, filter)
	}
	return f, nil
}

// forwarder forwards the updates of one watch. It leaves out keys that an earlier pattern also matches,
// so that each change is printed once.
type forwarder struct {
	*watchSet
	watch  *nats.Watch
	number int
	before []fanout.Filter

	changes   func() (*nats.Changes, error) // changes to begin with; nil to begin with the current values
	forwarded uint64                        // revision up to which changes were forwarded
}

func (p *forwarder) run(ctx context.Context) error {
	for {
		u, err := p.watch.Next(ctx)
		if err != nil {
			return err
		}
		switch {
		case u.Kind == nats.Synced && p.changes != nil:
			err = p.begin(ctx)
			u.Revision = p.forwarded
		case u.Kind == nats.Stale:
			p.forwarded = 0 // the nodes may come back with lower revisions
		case u.Kind == nats.Changed && (p.changes != nil || u.Event.Revision <= p.forwarded):
			continue
		}
		if err == nil {
			err = p.forward(ctx, u)
		}
		if err != nil {
			return err
		}
	}
}

// begin forwards the changes since the revision that was asked for. They include everything that the
// watch has reported so far. Afterwards run skips updates up to that revision.
func (p *forwarder) begin(ctx context.Context) error {
	changes, err := p.changes()
	if err != nil {
		return err
	}
	defer changes.Close()
	for c, err := range changes.All() {
		if err != nil {
			return err
		}
		e := &fanout.Event{Op: c.Op, Key: c.Key, Value: c.Value, Revision: c.Revision, Time: c.Time}
		if err := p.forward(ctx, nats.Update{Kind: nats.Changed, Event: e, Asked: true}); err != nil {
			return err
		}
	}
	p.changes, p.forwarded = nil, changes.Revision()
	return nil
}

func (p *forwarder) forward(ctx context.Context, u nats.Update) error {
	if u.Kind == nats.Changed && matches(p.before, u.Event.Key) || u.Kind == nats.Lost && u.Key != "" && matches(p.before, u.Key) {
		return nil
	}
	select {
	case p.updates <- update{u, p.number}:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func matches(filters []fanout.Filter, key string) bool {
	for _, filter := range filters {
		if filter.Match(key) {
			return true
		}
	}
	return false
}

// next returns the next update. If tick comes first, it returns an update without a kind.
func (f *watchSet) next(ctx context.Context, tick <-chan time.Time) (update, error) {
	select {
	case u := <-f.updates:
		return u, nil
	case <-tick:
		return update{}, nil
	case err := <-f.failed:
		return update{}, err
	case <-ctx.Done():
		return update{}, context.Cause(ctx)
	}
}

func (f *watchSet) stop() {
	f.cancel()
	f.wg.Wait()
	for _, w := range f.watches {
		w.Stop()
	}
}

func (f *watchSet) stats() (sum nats.WatchStats) {
	for _, w := range f.watches {
		s := w.Stats()
		sum.Events += s.Events
		sum.Repeats += s.Repeats
		sum.Losses += s.Losses
		sum.Healed += s.Healed
		sum.CatchUps += s.CatchUps
		sum.Keys += s.Keys
		sum.Pending += s.Pending
	}
	return sum
}
