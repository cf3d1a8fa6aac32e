// Package watchprogress lets a command learn up to which revision a self-healing watch has returned every change, without
// adding to the client's public API. The request is a context value because nats.WatchOptions is a struct of exported
// fields: an unexported one would break the programs that convert it or write it without field names.
package watchprogress

import "context"

// Kind is the nats.UpdateKind of a progress update: the watch has returned all changes up to the update's Revision.
//
// The same holds for the Revision of such a watch's update with an event. In a change from a list, it is the revision of the list,
// which after a restore is higher than that of the change.
const Kind = 255

type key struct{}

// Request returns a context with which Client.Watch starts a watch that also returns progress updates.
func Request(ctx context.Context) context.Context { return context.WithValue(ctx, key{}, true) }

// Requested reports whether ctx comes from [Request].
func Requested(ctx context.Context) bool { return ctx.Value(key{}) != nil }
