package membership

import (
	"context"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Two clusters on the same NATS servers and subjects both apply each request. A newcomer therefore
// yields: a node that has never served there does not start if it hears another cluster, but not its
// own. Every other node only reports the problem, or a stray cluster could keep the rightful one
// from restarting. [Members.bootstrap] applies the same rule to a node that has no cluster yet.

// ownBeaconTime is how long a newcomer waits for its own cluster after it has heard another.
const ownBeaconTime = protocol.BeaconPeriod * 5 / 2

// routeTime is how long a NATS server that has just started gets to dial the running ones.
const routeTime = 500 * time.Millisecond

// CheckSubjects returns an error that wraps [errs.ErrListen] if this node must not serve a cluster
// on its NATS servers. It must be called before the node replies to requests with that cluster's
// data.
func (m *Members) CheckSubjects(ctx context.Context, cluster string) error {
	if cluster == "" || !m.isNewcomer() {
		return nil
	}
	var own atomic.Bool
	var other atomic.Pointer[protocol.Beacon]
	stop, err := m.host.FollowBeacons(func(b protocol.Beacon) {
		if b.Cluster == cluster {
			own.Store(true)
		} else {
			other.Store(&b)
		}
	})
	if err != nil {
		return err
	}
	defer stop()
	heard := func() bool { return own.Load() || other.Load() != nil }
	wait := m.options.AwaitBeacons
	if m.host.ServerID() != "" { // only a server of release 0.22 admits a route now, so wait just for that
		wait = min(wait, routeTime)
	}
	listen(ctx, wait, heard)
	m.listenOnNewRoute(ctx, heard)
	if other.Load() != nil {
		listen(ctx, ownBeaconTime, own.Load)
	}
	if b := other.Load(); b != nil && !own.Load() && ctx.Err() == nil {
		return fmt.Errorf("%w for requests: another cluster (%s, led by %s) uses the same subjects on these NATS servers, where this node has never served; "+
			"correct --nats-url or --join-routes, use different subjects (--watch-root and --kv-root), or stop that cluster", errs.ErrListen, b.Cluster, b.Node)
	}
	return context.Cause(ctx)
}

// isNewcomer reports whether the node has never served on its NATS servers, and another cluster
// might.
func (m *Members) isNewcomer() bool {
	return m.options.AwaitBeacons > 0 && !m.options.Dir.HasServed(m.options.Places)
}

// checkSubjectsOf is [Members.CheckSubjects] for the cluster that this node is about to join
// through a URL. If that does not respond, the request for membership reports why.
func (m *Members) checkSubjectsOf(ctx context.Context, client *http.Client, join string) error {
	if !m.isNewcomer() {
		return nil
	}
	path := "/v1/status"
	if m.options.JoinsRaftPort {
		path = IdentityPath
	}
	query, cancel := context.WithTimeout(ctx, clusterCheckTimeout)
	defer cancel()
	var there struct{ Cluster string }
	if transport.Call(query, client, http.MethodGet, join+path, nil, &there) != nil {
		return nil
	}
	return m.CheckSubjects(ctx, there.Cluster)
}

// recordServed only logs an error, because a full disk must not prevent a start.
func (m *Members) recordServed(places []string) {
	if err := m.options.Dir.RecordServed(places); err != nil {
		m.log.Warn("cannot record which NATS servers and subjects this node serves", "error", err)
	}
}
