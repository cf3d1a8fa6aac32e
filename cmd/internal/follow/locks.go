package follow

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/watchcast/watchcast/cmd/internal/connect"
	"github.com/watchcast/watchcast/cmd/internal/keyfile"
	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/base/private"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/client/lockkey"
	"github.com/watchcast/watchcast/internal/client/mirror"
	"github.com/watchcast/watchcast/internal/kv/deploykey"
	"github.com/watchcast/watchcast/nats"
)

var hooks = fanout.Internal(private.Key{})

// maxLookups is how many keys of a layer are listed by name. For more, the whole layer is listed.
const maxLookups = 16

// lockFilter removes the keys of locks from successive states. Only its TTL distinguishes such a key
// from a setting such as db.lock.timeout, and events carry none, so the filter lists each version of
// a key with such a name once. It also removes the records of deploys, which it knows by their names,
// and the whole files of neighbors.
type lockFilter struct {
	scope   mirror.Scope
	seen    *fanout.State
	unknown map[string]string // the pattern of each stored key that is named like a lock, and not listed yet
	locks   map[string]string // the pattern of each stored key to remove
}

func newLockFilter(scope mirror.Scope) *lockFilter {
	return &lockFilter{scope: scope, unknown: make(map[string]string), locks: make(map[string]string)}
}

// apply returns keys without those of locks. After an error, they may still include some.
func (f *lockFilter) apply(ctx context.Context, session *connect.Session, keys *Keys) (_ *Keys, err error) {
	if keys.Saved.IsZero() { // run saves no locks in its cache file
		f.advance(keys.State)
		err = f.lookUp(ctx, session, keys.Confirmed)
	}
	filtered := *keys
	filtered.WithLocks = keys.State
	if len(f.locks) > 0 {
		filtered.State = hooks.Edit(keys.State, nil, slices.Collect(maps.Keys(f.locks)))
	}
	return &filtered, err
}

// advance finds the keys of s that have changed and are named like a lock.
func (f *lockFilter) advance(s *fanout.State) {
	const anyTTL = time.Second
	for i, pattern := range f.scope.Patterns { // before they merge, because an override inherits the form of a file
		for old, e := range hooks.Diff(hooks.LayerKeys(f.seen, i), hooks.LayerKeys(s, i)) {
			if old != nil {
				delete(f.unknown, old.Key)
				delete(f.locks, old.Key)
			}
			switch {
			case e == nil:
			case deploykey.IsUnwantedRecord(pattern, e.Key), keyfile.IsNeighborsFile(pattern, e.Key, e.Form):
				f.locks[e.Key] = pattern
			case lockkey.IsUnwantedLock(pattern, e.Key, anyTTL):
				f.unknown[e.Key] = pattern
			}
		}
	}
	f.seen = s
}

// lookUp decides which of the unknown keys are locks. One that is already gone counts as a released
// lock, and its deletion is about to arrive anyway.
func (f *lockFilter) lookUp(ctx context.Context, session *connect.Session, fromLeader bool) error {
	byLayer := make(map[string][]string)
	for key, layer := range f.unknown {
		byLayer[layer] = append(byLayer[layer], fanout.SubjectForm(key))
	}
	internal := nats.Internal(private.Key{})
	for layer, keys := range byLayer { // the user may have the right to list only the whole layer
		options := []nats.ReadOption{internal.WithoutValues()}
		if len(keys) <= maxLookups {
			options = append(options, internal.Only(keys))
		}
		if !fromLeader {
			options = append(options, nats.StaleRead(0), internal.WithTTLs())
		}
		list, err := session.List(ctx, layer, options...)
		if err != nil {
			return err
		}
		for c, err := range list.All() {
			if err != nil {
				return err
			}
			if c.TTL == 0 {
				delete(f.unknown, c.Key)
			}
		}
	}
	maps.Copy(f.locks, f.unknown)
	clear(f.unknown)
	return nil
}

// withoutLocks returns the latest keys without those of locks. It waits out an outage, like the
// change itself if that had come a moment later. Unless it can, it keeps the keys in doubt, because
// a missing setting does more harm than an extra one.
func (k *Source) withoutLocks(ctx context.Context, latest func() *Keys) *Keys {
	for {
		keys, err := k.locks.apply(ctx, k.session.Load(), latest())
		if errors.Is(err, nats.ErrUnavailable) && timing.Sleep(ctx, mirror.RetryPause) {
			continue
		}
		if err != nil && ctx.Err() == nil {
			k.reporter.WarnOnce(fmt.Sprintf("cannot tell the keys of locks from settings, so they are included: %v", err))
		}
		return keys
	}
}
