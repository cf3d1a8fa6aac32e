package main

import (
	"errors"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/watchcast/watchcast/node"
	"github.com/watchcast/watchcast/sim/history"
	"github.com/watchcast/watchcast/sim/kernel"
)

// drawQuotas chooses quotas for prefixes. Only churn reaches one, because the other activities
// expect their writes to succeed.
func drawQuotas() map[string]int64 {
	const ample = 4 << 20
	quotas := map[string]int64{"churn": pick[int64](20_000, 60_000, ample), "churn.1": pick[int64](5000, 15_000)}
	for _, prefix := range []string{"app", "app.once", "app.fenced", "bulk", "busy", "jobs", "services", "ttl"} {
		quotas[prefix] = ample
	}
	return quotas
}

// countPrefixes checks that the size that a node reports for each prefix is that of its stored
// keys, and within the quota.
func countPrefixes(n *node.Node) {
	who, metrics := n.ID()+"'s quotas", prometheus.NewRegistry()
	metrics.MustRegister(n.Collector())
	for ; !kernel.Self().Exited(); rest(4 * time.Second) {
		attempted(who, compareSizes(who, n, metrics))
	}
}

func compareSizes(who string, n *node.Node, metrics prometheus.Gatherer) error {
	revision, reported := n.Revision(), make(map[string]int64)
	for _, family := range must(metrics.Gather()) {
		for _, m := range family.GetMetric() {
			for _, label := range m.GetLabel() {
				if family.GetName() == "watchcast_prefix_bytes" && label.GetName() == "prefix" {
					reported[label.GetValue()] = int64(m.GetGauge().GetValue())
				}
			}
		}
	}
	for prefix, quota := range drawn.quotas {
		var stored int64
		for _, pattern := range []string{prefix, prefix + ".>"} {
			list, err := n.List(ctx, pattern, node.Stale(0))
			if err != nil {
				return err
			}
			if list.Revision != revision {
				return errors.New("the keys keep changing")
			}
			for e := range list.Entries() {
				stored += int64(len(e.Key) + len(e.Value) + 200) // "Memory" in docs/guide/sizing.md
			}
		}
		if reported[prefix] != stored || stored > quota+quota/10 { // small keys with a short TTL have that margin
			check(who, history.Bounded.Errorf("at revision %d, %s holds %d bytes, counts as %d, and has a quota of %d",
				revision, prefix, stored, reported[prefix], quota))
		}
	}
	return nil
}
