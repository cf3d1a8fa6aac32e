// Package watchstats lets a node read the counts of a single watcher, without adding to the API of package fanout.
package watchstats

// Access is embedded in fanout.Registry. It is generic because this package cannot import fanout.
type Access[Watcher, Stats any] func(Watcher) Stats

func (a Access[Watcher, Stats]) statsOf(w Watcher) Stats { return a(w) }

// Of returns the fanout.WatcherStats of a *fanout.Watcher, given its *fanout.Registry.
func Of[Watcher, Stats any](registry interface{ statsOf(Watcher) Stats }, w Watcher) Stats {
	return registry.statsOf(w)
}
