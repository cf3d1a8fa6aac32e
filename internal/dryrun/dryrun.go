// Package dryrun marks a renewal that only has to show that renewals work: that the user may send them, and that all
// nodes support them. The leader can confirm that without a log entry, so a new lock need not wait for one. If it
// cannot, or runs an older release, it performs the renewal.
package dryrun

import "context"

// Header marks the request. Its name does not start with Kv-, so that older nodes ignore it.
const Header = "Watch-Dry-Run"

// Backend is implemented by a service's backend that can confirm a dry run.
type Backend interface {
	// CanRenew reports whether the cluster is known to support renewals.
	CanRenew() bool
}

type key struct{}

// With returns a context that makes a renewal a dry run.
func With(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// In reports whether ctx comes from [With]. It may be nil.
func In(ctx context.Context) bool { return ctx != nil && ctx.Value(key{}) != nil }
