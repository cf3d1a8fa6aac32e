package membership

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// FindUsers queries the nodes at these Raft addresses, and returns the ID of one that has users, or
// "". It ignores the nodes of another cluster, if both cluster IDs are known.
func FindUsers(ctx context.Context, client *transport.Client, cluster string, addresses []string) (id string) {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	found := make(chan string)
	for _, at := range addresses {
		go func() {
			var peer Introduction
			err := client.Get(ctx, at, IdentityPath, &peer)
			if err != nil || peer.Access != datadir.UsersOnly || cluster != "" && peer.Cluster != "" && peer.Cluster != cluster {
				peer.ID = ""
			}
			found <- peer.ID
		}()
	}
	for range addresses {
		if next := <-found; next != "" && id == "" {
			id = next
			cancel() // the others may be silent
		}
	}
	return id
}

// Addresses returns the Raft addresses of the members other than self.
func Addresses(members []raft.Server, self string) (addresses []string) {
	for _, s := range transport.HostPorts(members) {
		if string(s.ID) != self {
			addresses = append(addresses, string(s.Address))
		}
	}
	return addresses
}

// checkAccess rejects an open candidate if any member has users. The leader itself may serve no
// clients, or may not have been given the users yet.
func (m *Members) checkAccess(ctx context.Context, candidate Introduction) error {
	if candidate.Access != datadir.OpenToAll {
		return nil
	}
	id := m.options.ID
	if m.options.Access() != datadir.UsersOnly {
		id = FindUsers(ctx, m.consensus.Peers, m.ClusterID(), Addresses(m.servers(), m.options.ID))
	}
	if id == "" {
		return nil
	}
	return fmt.Errorf("%w: %s", errs.ErrBadMember, lacksUsers(candidate.ID, id))
}

// mixedAccess returns why these initial members must not bootstrap a cluster, or "".
func mixedAccess(initial map[string]Introduction) string {
	with := make(map[datadir.Access]string)
	for _, id := range slices.Sorted(maps.Keys(initial)) {
		with[initial[id].Access] = id
	}
	if with[datadir.OpenToAll] == "" || with[datadir.UsersOnly] == "" {
		return ""
	}
	return lacksUsers(with[datadir.OpenToAll], with[datadir.UsersOnly])
}

func lacksUsers(open, closed string) string {
	return fmt.Sprintf("%[2]s has users, but %[1]s would serve every key without a login; start %[1]s with the same users", open, closed)
}
