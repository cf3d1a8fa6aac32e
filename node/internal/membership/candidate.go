package membership

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Introduction is what a node tells others about itself, as JSON at [IdentityPath] on its Raft port.
type Introduction struct {
	ID         string `json:"id"`
	Cluster    string `json:"cluster"`     // id of its cluster; empty if the node does not know it
	Founded    bool   `json:"founded"`     // the node is a member of a cluster
	MaxPayload int64  `json:"max_payload"` // maximum payload of its broker, in bytes

	// Version 704ce69 does not send the fields below.
	Directory string    `json:"directory"`          // id of the node's data directory
	Founding  *Founding `json:"founding,omitempty"` // set while the node waits to found a cluster
	// If the node is a founder: data directories of all founders, by node id.
	Founders map[string]string `json:"founders,omitempty"`
	Members  []string          `json:"members,omitempty"` // ids of the members that the node knows
	Routes   string            `json:"routes,omitempty"`  // where other brokers reach the node's; empty: they cannot

	// Format is the latest format of the log that the program knows; see [fsm.LatestFormat]. The first two releases do
	// not send it.
	Format int `json:"format,omitempty"`
	// Run tells this process from others on copies of the same data directory; see [transport.Process].
	Run string `json:"run,omitempty"`
	// Joined has the data directories with which members have joined, by node id.
	Joined map[string]string `json:"joined,omitempty"`
	// Left is set if the node knows that it was removed, and has ended its Raft. If it is added again, it takes part
	// only after a restart.
	Left bool `json:"left,omitempty"`
	// Serves is set if the node's broker lets it answer requests and publish events.
	Serves bool `json:"serves,omitempty"`
	// ChecksSecret reports whether the node refuses peers with another cluster secret; see [transport.Secrets].
	// Releases up to 0.3 do not send it.
	ChecksSecret *bool `json:"checks_secret,omitempty"`
}

// Introduce returns the introduction of this node.
func (n *Members) Introduce() Introduction {
	founding := n.Founding.Load() // read first: the founders are recorded before Founding becomes nil
	members := n.configuration()
	ids, directories := make([]string, len(members)), make(map[string]string)
	for i, s := range members {
		ids[i] = string(s.ID)
		if _, directory := transport.CutAddress(s.Address); directory != "" {
			directories[ids[i]] = directory
		}
	}
	return Introduction{
		ID:         n.options.ID,
		Cluster:    n.ClusterID(),
		Founded:    !n.Joining.Load() && len(members) > 0,
		MaxPayload: n.host.MaxPayload(),
		Directory:  n.Identity.Get().Directory,
		Founding:   founding,
		Founders:   n.Identity.Founders(),
		Members:    ids,
		Routes:     n.host.RoutesAddress(),
		Format:     fsm.LatestFormat,
		Run:        n.Consensus.Auth.Run,
		Joined:     directories,
		Left:       n.hasLeft(),
		Serves:     n.host.Serves(),

		ChecksSecret: new(n.Consensus.Auth.Secrets.Any()),
	}
}

// ClusterID returns the id of the cluster that this node's data belong to, or "" if the node does not
// know it.
func (n *Members) ClusterID() string {
	if cluster, ok := n.host.Cluster(); ok {
		return cluster.ID
	}
	if own := n.Identity.Get().Cluster; own != "" { // the state machine may not have applied the entry with the id yet
		return own
	}
	return n.host.PublishedCluster()
}

func checkMember(id, address string) error {
	if !ValidID(id) {
		return fmt.Errorf("%w: the ID is %q; use up to 64 letters, digits, dashes and underscores", errs.ErrBadMember, id)
	}
	if !transport.Dialable(address) {
		return fmt.Errorf("%w: the Raft address of %s is %q; use the host:port at which the other nodes reach it", errs.ErrBadMember, id, address)
	}
	return nil
}

// checkTaken reports whether id is a member already, at this address. It fails with
// [errs.ErrDuplicateMember] if the id belongs to a member at another address, or the address to another
// member.
func (n *Members) checkTaken(id, address string) (known bool, err error) {
	for _, s := range n.servers() {
		switch {
		case string(s.ID) == id && string(s.Address) == address:
			return true, nil
		case string(s.ID) == id:
			return false, fmt.Errorf("%w: %s is at %s; choose another ID, or remove that node first", errs.ErrDuplicateMember, id, s.Address)
		case string(s.Address) == address:
			return false, fmt.Errorf("%w: %s is the address of %s; use a different address, or remove %s first", errs.ErrDuplicateMember, address, s.ID, s.ID)
		}
	}
	return false, nil
}

// probeTimeout bounds one request for a node's [Introduction].
const probeTimeout = 2 * time.Second

// checkCandidate asks the node at a Raft address for its introduction, and checks that it can be added
// as id. A wrong address in Raft's configuration would cost the cluster at least a vote.
func (n *Members) checkCandidate(ctx context.Context, id, address string) (peer Introduction, err error) {
	if n.Consensus.Port == nil || !transport.Dialable(string(n.Consensus.Address())) {
		return peer, fmt.Errorf("%w: the leader, %s, has no Raft address that other nodes can reach; restart it with Raft or RaftAdvertise (Raft is %q)", errs.ErrUnreachable, n.options.ID, n.options.Raft)
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	if err := n.Peers.Get(ctx, address, IdentityPath, &peer); errors.Is(err, errs.ErrBadMember) {
		return peer, fmt.Errorf("%w: %s at %s: %v", errs.ErrBadMember, id, address, err)
	} else if err != nil {
		return peer, fmt.Errorf("%w: %s at %s: %w; is it running there, and is this its Raft address as seen from %s?", errs.ErrUnreachable, id, address, err, n.options.ID)
	}
	cluster, _ := n.host.Cluster()
	switch {
	case peer.ID != id:
		return peer, fmt.Errorf("%w: the node at %[3]s is %[4]s, not %[2]s; pass the Raft address of %[2]s", errs.ErrUnreachable, id, address, peer.ID)
	case peer.Cluster == "" && peer.Founded, peer.Cluster != "" && peer.Cluster != cluster.ID:
		return peer, fmt.Errorf("%w: %s has data from cluster %s, and this is cluster %s; start it with a new data directory", errs.ErrOtherCluster, id, orUnknown(peer.Cluster), cluster.ID)
	case n.host.Format() > max(peer.Format, fsm.FirstFormat):
		return peer, fmt.Errorf("%w: %s runs an older version than this cluster, and cannot read its log; start it with the same version as the other nodes", errs.ErrBadMember, id)
	case peer.Founding != nil:
		return peer, fmt.Errorf("%w: %s is waiting to bootstrap its own cluster; start it with --raft and --join instead of --peers", errs.ErrOtherCluster, id)
	case peer.MaxPayload < int64(cluster.MaxValueBytes+n.options.Headroom):
		return peer, fmt.Errorf("%w: values in this cluster can be up to %d bytes, and the NATS server of %s accepts messages of up to %d bytes; start that node with a MaxPayload of %d", errs.ErrSmallPayload, cluster.MaxValueBytes, id, peer.MaxPayload, cluster.MaxValueBytes+n.options.Headroom)
	}
	return peer, n.checkSecret(peer)
}

// checkSecret rejects a candidate without a cluster secret if this node has one. A candidate with a different secret
// has already refused to introduce itself.
func (n *Members) checkSecret(peer Introduction) error {
	switch {
	case !n.Consensus.Auth.Secrets.Any():
	case peer.ChecksSecret == nil:
		n.log.Warn("cannot verify the cluster secret of a joining node, because it runs an older version; upgrade it", "member", peer.ID)
	case !*peer.ChecksSecret:
		return fmt.Errorf("%w: %s has no cluster secret; start it with the secret of this cluster", errs.ErrBadMember, peer.ID)
	}
	return nil
}

func orUnknown(cluster string) string {
	if cluster == "" {
		return "its own"
	}
	return cluster
}

// ValidID reports whether a node may have this id: 1 to 64 letters, digits, dashes and underscores.
func ValidID(id string) bool {
	return id != "" && len(id) <= 64 && !strings.ContainsFunc(id, func(r rune) bool {
		return !(r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || r == '-' || r == '_')
	})
}
