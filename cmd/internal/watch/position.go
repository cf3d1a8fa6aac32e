package watch

import (
	"github.com/watchcast/watchcast/internal/clusterid"
	"github.com/watchcast/watchcast/internal/watchprogress"
	"github.com/watchcast/watchcast/nats"
)

// progress tracks the position from which one watch could be resumed. If in doubt it stays behind, so that a
// resumed watch repeats changes instead of skipping them.
type progress struct {
	at      clusterid.Position // follows events, so it can pass a loss that the watch has not detected yet
	proven  uint64             // revision up to which no change is missing
	ordered bool               // changes arrive in the order of their revisions, which they do not at the start or while the watch is stale
}

// record records an update of a watch that currently follows the cluster with this ID.
func (p *progress) record(u nats.Update, cluster string) {
	if p.at.Cluster == "" {
		p.at = clusterid.At(p.at.Revision, cluster)
	}
	switch {
	case u.Kind == nats.Synced || u.Kind == nats.Fresh:
		p.at, p.proven, p.ordered = clusterid.At(u.Revision, cluster), u.Revision, true
	case u.Kind == nats.Stale:
		p.ordered = false
	case !p.ordered || p.at.IsForeign(cluster):
	case u.Kind == watchprogress.Kind:
		p.proven = max(p.proven, u.Revision)
	case u.Kind == nats.Changed && !u.Asked:
		revision := u.Event.Revision
		if u.Event.Batch+1 < u.Event.BatchSize { // more changes of this revision may follow
			revision--
		}
		p.at.Revision = max(p.at.Revision, revision)
	}
}

// earliest returns the position from which all watches of a set can be resumed. It passes the last event of a quiet watch
// only as far as every watch is proven complete, because a busy one may have lost an event.
func earliest(watches []progress, cluster string) clusterid.Position {
	at, proven := watches[0].at.Revision, watches[0].proven
	for _, p := range watches {
		if p.at.IsForeign(cluster) { // the watches have not all moved to the same cluster, so resuming must fail
			return p.at
		}
		at, proven = min(at, p.at.Revision), min(proven, p.proven)
	}
	return clusterid.At(max(at, proven), cluster)
}
