// Package clusterid lets the commands learn which cluster a mirror's keys came from. It is internal
// because an application that keeps a mirror in memory does not need the ID.
package clusterid

import "context"

type callbackKey struct{}

// WithCallback returns a context for nats.Client.Mirror. The mirror calls report with the ID of the
// cluster that replied, before it shows anything from that reply. The ID is empty if no node sent one.
func WithCallback(ctx context.Context, report func(cluster string)) context.Context {
	return context.WithValue(ctx, callbackKey{}, report)
}

// Report calls the function passed to [WithCallback], if any.
func Report(ctx context.Context, cluster string) {
	if report, ok := ctx.Value(callbackKey{}).(func(string)); ok {
		report(cluster)
	}
}
