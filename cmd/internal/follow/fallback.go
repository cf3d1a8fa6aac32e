package follow

import (
	"context"
	"fmt"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/clusterid"
	"github.com/watchcast/watchcast/internal/lastgood"
	"github.com/watchcast/watchcast/internal/timing"
	"github.com/watchcast/watchcast/nats"
)

// OpenCached is [Flags.Open] for a command with a cache file at path. If no leader responds in time, the source starts with
// cached, unless that is nil. It never adopts another cluster that lacks most of its keys, so the file survives one.
func (f *Flags) OpenCached(ctx context.Context, pattern, path string, cached *Keys, reporter *connect.Reporter) (*Source, error) {
	k := newSource(pattern, reporter)
	k.cached = cached
	k.accepts = func(s *fanout.State, cluster string) error {
		last := k.Keys()
		if last == nil {
			last = cached
		}
		if last == nil {
			return nil
		}
		if err := last.CheckSuccessor(&lastgood.Snapshot{State: s, Cluster: cluster}); err != nil {
			return KeptErrorf("%w; check whether a node was started with the wrong data directory, or delete %s and restart to adopt this cluster's keys", err, path)
		}
		return nil
	}
	return f.open(ctx, k)
}

// fallback returns the keys to start with while no leader of the right cluster responds, or nil if there are none. why is
// the error of the last attempt.
func (f *Flags) fallback(ctx context.Context, k *Source, why error) *Keys {
	outage := "no node responds"
	if IsKept(why) {
		outage = "no node of the expected cluster responds"
	} else if f.Stale && k.session != nil {
		switch stale, err := k.listStale(ctx); {
		case err != nil:
			k.reporter.WarnOnce(fmt.Sprintf("cannot read from a node without a leader: %v", err))
		case stale.Len() == 0: // the node may never have joined its cluster
		case k.cached == nil || k.cached.Precedes(&stale.Snapshot):
			k.reporter.Printf("no leader responds; a node has the keys of revision %d, which may be out of date", stale.Revision())
			return stale
		default:
			outage = "no leader responds"
		}
	}
	if k.cached != nil && ctx.Err() == nil {
		k.reporter.Printf("%s; starting with %s", outage, &k.cached.Snapshot)
		return k.cached
	}
	return nil
}

// listStale returns the keys of any node, which may lag behind.
func (k *Source) listStale(ctx context.Context) (*Keys, error) {
	reply, cancel := context.WithTimeout(ctx, lastgood.StartTimeout)
	defer cancel()
	k.arriving.Store(false)
	loading, end := whileLoading(ctx, reply, &k.arriving)
	defer end()
	list, err := k.session.List(loading, k.Pattern, nats.StaleRead(0))
	if err != nil {
		return nil, k.session.Explain(loading, err)
	}
	var puts []*fanout.Event
	for c, err := range list.All() {
		if err != nil {
			return nil, err
		}
		k.arriving.Store(true)
		puts = append(puts, &fanout.Event{Op: fanout.Put, Key: c.Key, Value: c.Value, Revision: c.Revision, Time: c.Time})
	}
	at, err := clusterid.ParsePosition(list.Position())
	return &Keys{Snapshot: lastgood.Snapshot{State: lastgood.NewState(at.Revision, puts), Cluster: at.Cluster}}, err
}

// catchUp returns the first mirror of a source that has started without one, or nil once ctx ends. The command is running by
// then, so a rejection by the server is no longer fatal.
func (f *Flags) catchUp(ctx context.Context, k *Source) *mirror {
	for delay := rejectedDelay; ; {
		m, err := f.connectAndLoad(ctx, k)
		switch {
		case err == nil:
			k.reporter.ClearWarning()
			k.reporter.Printf("receiving changes, from revision %d", m.State().Revision())
			return m
		case ctx.Err() != nil:
			return nil
		case IsKept(err):
			k.reporter.WarnOnce(err.Error())
			delay = k.switchServer(ctx, delay)
		case connect.IsPermanent(err):
			k.reporter.WarnOnce(fmt.Sprintf("not receiving changes: %v; retrying", err))
			timing.Sleep(ctx, rejectedDelay)
		default:
			timing.Sleep(ctx, retryDelay)
		}
	}
}
