// Package observe starts a mirror or watch of a nats.Client with hooks, which the commands need and applications do not.
//
// Package nats imports this package and sets [Mirror] and [Watch], so the hooks add nothing to its API. Naming its types
// here would be an import cycle, which is why they appear as any.
package observe

import (
	"context"

	"github.com/watchcast/watchcast/fanout"
)

// Hooks are called by a mirror or watch. Each may be nil. They must not block, or call the watch.
type Hooks struct {
	// Cluster receives the ID of the cluster that replied, before anything from that reply becomes visible. The ID is
	// empty if no node has sent one.
	Cluster func(id string)
	// Progress is called for each key that a mirror receives in a reply.
	Progress func()
}

var (
	// Mirror is the Mirror method of client, a *nats.Client, with hooks.
	Mirror func(ctx context.Context, client any, pattern string, hooks Hooks) (*fanout.Mirror, error)

	// Watch is the Watch method of client, a *nats.Client, with hooks. It takes a nats.WatchOptions and returns a
	// *nats.Watch.
	Watch func(ctx context.Context, client any, pattern string, options any, hooks Hooks) (any, error)
)
