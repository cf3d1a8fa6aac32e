// Package clusterid lets the commands learn which cluster the keys of a mirror or watch came from, and that they are still
// arriving. It is internal because an application that keeps a mirror in memory needs neither. It also defines positions.
package clusterid

import "context"

type callbackKey struct{}

// WithCallback returns a context for nats.Client.Mirror or Watch, which calls report with the ID of the cluster that
// replied, before it shows anything from that reply. The ID is empty if no node sent one. report must not block.
func WithCallback(ctx context.Context, report func(cluster string)) context.Context {
	return context.WithValue(ctx, callbackKey{}, report)
}

// Report calls the function passed to [WithCallback], if any.
func Report(ctx context.Context, cluster string) {
	if report, ok := ctx.Value(callbackKey{}).(func(string)); ok {
		report(cluster)
	}
}

type progressKey struct{}

// WithProgress returns a context for nats.Client.Mirror. The mirror calls report for each key in a node's reply.
func WithProgress(ctx context.Context, report func()) context.Context {
	return context.WithValue(ctx, progressKey{}, report)
}

// ReportProgress calls the function passed to [WithProgress], if any.
func ReportProgress(ctx context.Context) {
	if report, ok := ctx.Value(progressKey{}).(func()); ok {
		report()
	}
}
