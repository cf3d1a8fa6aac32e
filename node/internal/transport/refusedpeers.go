package transport

import (
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// This file has the reasons for which a node exchanges no Raft messages with another one: it has the data of another
// cluster, an empty or another disk than the one with which it joined, a copy of a member's data, or another address.

// refuseOtherCluster refuses a node of another cluster. Either that node has the wrong data
// directory or this one.
//
// This node stops if there is no leader, and nodes of other clusters use the ids of so many voters
// that the rest is no majority. Then its own directory is the wrong one. Otherwise it continues. A
// voter that this node has heard from lately is in this cluster, even if another node uses its id.
func (a *PeerAuth) refuseOtherCluster(conn *streamConn, peer, self datadir.Identity) error {
	servers, hasLeader := a.cluster()
	members, foreign, counts := Voters(servers), 0, false
	a.mu.Lock()
	for _, s := range servers {
		id := string(s.ID)
		if id == peer.Node {
			a.foreign[id] = peer.Cluster
		}
		known, ok := a.peers[id]
		if s.Suffrage != raft.Voter || id == self.Node || a.foreign[id] == "" || ok && time.Since(known.heard) < a.recent {
			continue
		}
		foreign++
		counts = counts || id == peer.Node
	}
	a.mu.Unlock()
	a.log.With("peer", peer.Node).Warn("rejected a node from another cluster; start it with its data directory for this cluster, or with a new one",
		"address", conn.RemoteAddr().String(), "cluster", peer.Cluster, "own_cluster", self.Cluster)
	if !counts || hasLeader || members-foreign >= members/2+1 {
		return fmt.Errorf("%w: %s belongs to cluster %s", errs.ErrOtherCluster, peer.Node, peer.Cluster)
	}
	err := wrongDirectory(self, peer.Node, peer.Cluster)
	a.fail(err)
	return err
}

func wrongDirectory(self datadir.Identity, member, cluster string) error {
	return fmt.Errorf("%w: this node belongs to cluster %s, but its member %s to cluster %s; keep this directory, and start %s with its directory for that cluster, or with a new one",
		errs.ErrOtherCluster, self.Cluster, member, cluster, self.Node)
}

// LeftFor returns an error if a member of this node's cluster belongs to that other cluster now.
func (a *PeerAuth) LeftFor(cluster string) error {
	servers, _ := a.cluster()
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, s := range servers {
		if other, ok := a.foreign[string(s.ID)]; ok && other == cluster {
			return wrongDirectory(a.Self.Get(), string(s.ID), cluster)
		}
	}
	return nil
}

// refuseOtherNode refuses a node that was found at the address of another member. Raft sends
// requests to an address, not to an id. It would count this node's vote, and the entries that it
// stores, for the other member as well.
func (a *PeerAuth) refuseOtherNode(member raft.ServerID, at raft.ServerAddress, peer datadir.Identity) error {
	a.log.With("member", string(member)).Warn("rejected a different node found at a member's address; check where the address points, or remove the member and let it rejoin with the right address",
		"address", string(at), "found", peer.Node)
	return fmt.Errorf("%s was found at %s, the address of %s", peer.Node, at, member)
}

// refuseOtherDirectory refuses a member that runs on another data directory than the one with which
// it joined. Its vote belongs to that directory: another one does not have the votes and entries
// that the member has promised to keep.
func (a *PeerAuth) refuseOtherDirectory(peer datadir.Identity, directory string) error {
	a.log.With("member", peer.Node).Warn("rejected a member that is running on a different data directory than it joined with; start it with the original, or remove the member and let it rejoin",
		"directory", peer.Directory, "expected", directory)
	return fmt.Errorf("%s is running on data directory %s instead of %s", peer.Node, peer.Directory, directory)
}

// refuseCopy refuses a process at the address from. It has the data directory of a member that runs elsewhere, or
// rather a copy. It would vote and acknowledge entries in the name of the member, which knows nothing of that.
func (a *PeerAuth) refuseCopy(peer handshake, from, member string) error {
	a.log.With("peer", peer.Node).Warn("rejected a process that is running on a copy of a running member's data directory; stop one of the two",
		"address", from, "member", member)
	return fmt.Errorf("%w: %s at %s, and at %s", errs.ErrSameID, peer.Node, from, member)
}

// failSameID stops this node, because a peer reports that another process has the same id. If other is not empty,
// that process has the same data directory, and runs there.
func (a *PeerAuth) failSameID(by string, at net.Addr, other string) error {
	if other != "" {
		err := fmt.Errorf("%w, %s, at %s, and one of the two data directories is a copy of the other, as %s at %v reports; stop one of the two; a new node needs a unique ID and an empty directory",
			errs.ErrSameID, a.Self.Get().Node, other, by, at)
		a.fail(err)
		return err
	}
	err := fmt.Errorf("%w, %s, as %s at %v reports; stop one of the two, or assign it a unique ID", errs.ErrSameID, a.Self.Get().Node, by, at)
	a.fail(err)
	return err
}
