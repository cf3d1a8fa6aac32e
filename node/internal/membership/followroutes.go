package membership

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
)

// routesPeriod is how often a node asks the others where their brokers listen. They may have been restarted with
// another address.
const routesPeriod = 10 * time.Second

// followRoutes records where the brokers of the other members listen for routes. At its next start, this node's
// broker connects to them. Otherwise the brokers would not meet again if all of them stop, and the members that
// the flags name have been replaced. It also remembers which formats of the log the members know; see AllKnow.
func (n *Members) followRoutes(ctx context.Context) {
	recorded := n.Dir.Routes()
	for {
		_, changed := n.Roster.Get()
		if found := n.askRoutes(ctx, recorded); len(found) > 0 && !maps.Equal(found, recorded) {
			if err := n.Dir.RecordRoutes(found); err != nil {
				n.log.Warn("cannot record the addresses of the other NATS servers", "error", err)
			} else {
				recorded = found
			}
		}
		select {
		case <-changed:
		case <-time.After(routesPeriod):
		case <-ctx.Done():
			return
		}
	}
}

// meet asks a member for its introduction, and remembers the format that it knows.
func (n *Members) meet(ctx context.Context, s raft.Server) (peer Introduction, err error) {
	if err := n.Peers.Get(ctx, string(s.Address), IdentityPath, &peer); err != nil {
		return peer, err
	}
	if peer.ID != string(s.ID) {
		return peer, fmt.Errorf("%s is a different node: %s", s.Address, peer.ID)
	}
	n.formats.Store(s.ID, max(peer.Format, fsm.FirstFormat))
	return peer, nil
}

// askRoutes asks all other members for the addresses of their brokers. For those that do not answer, it returns the
// recorded ones.
func (n *Members) askRoutes(ctx context.Context, recorded map[string]string) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	found := make(map[string]string)
	for _, s := range n.servers() {
		if s.ID == n.self() {
			continue
		}
		asking.Go(func() {
			id := string(s.ID)
			at := recorded[id]
			if peer, err := n.meet(ctx, s); err == nil && peer.Cluster == n.ClusterID() {
				at = peer.Routes
			}
			if at != "" {
				mu.Lock()
				defer mu.Unlock()
				found[id] = at
			}
		})
	}
	asking.Wait()
	return found
}
