// Package dryrun marks a renewal that only has to show that renewals work: that the user may send them, and that all
// nodes support them. The leader can confirm that without a log entry, so a new lock need not wait for one. If it
// cannot, or runs an older release, it performs the renewal.
package dryrun

// Header marks the request. Its name does not start with Kv-, so that older nodes ignore it.
const Header = "Watch-Dry-Run"

// PermissionProbe is the header of any request that only tests the permission to publish it. Its name starts with Kv-, so that
// every node rejects the request.
const PermissionProbe = "Kv-Asking"

// Backend is implemented by a service's backend that can confirm a dry run.
type Backend interface {
	// CanRenew reports whether the cluster is known to support renewals.
	CanRenew() bool
}

// Flag is embedded in the options of a write, so that [With] can set it.
type Flag bool

func (f *Flag) set() { *f = true }

// With returns a nats.WriteOption that makes a renewal a dry run.
func With[Option ~func(O), O interface{ set() }]() Option { return O.set }
