package transport

import (
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
)

// PeerAuth decides which nodes may exchange Raft messages with this one. Raft itself checks neither
// the cluster of a peer nor its process. For example, a node with the data of another cluster and a
// higher term would replace all acknowledged data.
type PeerAuth struct {
	Self *datadir.IdentityFile
	Run  string // see [Process]
	// Secrets is nil if TLS authenticates the peers. Set it before the first connection.
	Secrets *Secrets

	log    *slog.Logger
	fail   func(error)
	closed func(id string, last bool) // see [NewPeerAuth]
	// recent is how long after its last message a connected process counts as running.
	recent time.Duration

	mu        sync.Mutex
	members   func() []raft.Server // as far as this node knows them; nil before Raft runs
	hasLeader func() bool
	peers     map[string]knownPeer // running processes by node id
	// foreign has, by node id, the cluster of a node of another cluster that has the same id as a
	// member.
	foreign   map[string]string
	findOther FindOther
	runs      map[string]run // newest process that has dialled this node, by node id
}

// knownPeer is the process that uses a node id.
type knownPeer struct {
	directory string
	run       string // see [Process]
	heard     time.Time
}

// NewPeerAuth returns a PeerAuth for the node self. While a process is connected, and was heard
// from within recent, no other process may connect under its node id. fail is called when this node
// must stop. closed is called with the id of a peer that has closed a connection, and with whether it
// was the last one. It must not block.
func NewPeerAuth(self *datadir.IdentityFile, recent time.Duration, log *slog.Logger, fail func(error), closed func(id string, last bool)) *PeerAuth {
	return &PeerAuth{
		Self: self, Run: uuid.NewString(), log: log, fail: fail, closed: closed, recent: recent,
		peers: make(map[string]knownPeer), foreign: make(map[string]string), runs: make(map[string]run),
	}
}

// check returns an error if this node must not exchange Raft messages with a peer. at is the
// address in Raft's configuration that was dialled, or empty if the peer has dialled this node.
//
// If two processes have the same node id, the one at the member's address is the member, and
// connections with the other one are closed. A process that has dialled this node is refused while
// the other one is running.
//
// If a process of the same directory was known before, it has ended, or is no longer the member. Its connections are
// closed, so that nothing which it still sends counts for the member.
func (a *PeerAuth) check(conn *streamConn, shown handshake, at raft.ServerAddress) error {
	peer := shown.Identity
	self := a.Self.Get()
	if self.Cluster != "" && peer.Cluster != "" && self.Cluster != peer.Cluster {
		return a.refuseOtherCluster(conn, peer, self)
	}
	dialled := at != ""
	if member, ok := a.memberAt(at); dialled && ok && string(member) != peer.Node {
		return a.refuseOtherNode(member, at, peer)
	}
	if _, directory := CutAddress(at); directory != "" && directory != peer.Directory {
		return a.refuseOtherDirectory(peer, directory)
	}
	conn.setPeer(peer, shown.Run) // before a.peers has the process; see streamConn.Close
	now := time.Now()
	a.mu.Lock()
	delete(a.foreign, peer.Node)
	known, ok := a.peers[peer.Node]
	other := ok && known.directory != peer.Directory
	refuse := peer.Node == self.Node && peer.Directory != self.Directory ||
		other && !dialled && now.Sub(known.heard) < a.recent
	if !refuse {
		other = other || ok && known.run != shown.Run
		a.peers[peer.Node] = knownPeer{peer.Directory, shown.Run, now}
	}
	if !refuse && dialled {
		a.runs[peer.Node] = run{id: shown.Run}
	}
	a.mu.Unlock()
	if refuse {
		a.log.With("peer", peer.Node).Warn("rejected a second process with the same node ID; stop it, or assign it a unique ID",
			"address", conn.RemoteAddr().String())
		return fmt.Errorf("%w: %s", errs.ErrSameID, peer.Node)
	}
	if other {
		conn.layer.closeWhere(func(c *streamConn) bool {
			return c.peer.Node == peer.Node && (c.peer.Directory != peer.Directory || c.run != shown.Run)
		})
	}
	return nil
}

// MissesMember reports whether nodes of other clusters use the ids of members.
func (a *PeerAuth) MissesMember() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return len(a.foreign) > 0
}

// noteAlive records that a message from a peer has arrived.
func (a *PeerAuth) noteAlive(peer datadir.Identity) {
	now := time.Now()
	a.mu.Lock()
	defer a.mu.Unlock()
	if known := a.peers[peer.Node]; known.directory == peer.Directory {
		known.heard = now
		a.peers[peer.Node] = known
	}
}

// Connected reports whether a process with this node id is connected. If its machine or the network
// has failed, it may take a while until Connected returns false.
func (a *PeerAuth) Connected(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, ok := a.peers[id]
	return ok
}

// forget removes a process that has no connections left, so that another one may use its node id.
// It returns false if another one uses it already.
func (a *PeerAuth) forget(peer datadir.Identity) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.peers[peer.Node].directory != peer.Directory {
		return false
	}
	delete(a.peers, peer.Node)
	return true
}

// SetMembers sets the functions that return the members of the cluster, and whether it has a
// leader.
func (a *PeerAuth) SetMembers(members func() []raft.Server, hasLeader func() bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.members, a.hasLeader = members, hasLeader
}

// cluster returns the members, as far as this node knows them, and whether they have a leader.
// Before Raft runs it returns no members.
func (a *PeerAuth) cluster() (members []raft.Server, hasLeader bool) {
	a.mu.Lock()
	membersNow, hasLeaderNow := a.members, a.hasLeader
	a.mu.Unlock()
	if membersNow == nil {
		return nil, false
	}
	return membersNow(), hasLeaderNow()
}

// memberAt returns the member with this address in Raft's configuration.
func (a *PeerAuth) memberAt(at raft.ServerAddress) (raft.ServerID, bool) {
	servers, _ := a.cluster()
	for _, s := range servers {
		if s.Address == at {
			return s.ID, true
		}
	}
	return "", false
}

// DropStrangers closes the connections with nodes of other clusters. It is called when this node
// has learned the id of its own cluster. Before that it could not refuse them.
func (a *PeerAuth) DropStrangers(layer *Layer, cluster string) {
	layer.closeWhere(func(c *streamConn) bool { return c.peer.Cluster != "" && c.peer.Cluster != cluster })
}

// LeastRecent is the smallest useful value for recent in [NewPeerAuth].
const LeastRecent = 3 * time.Second

// Voters returns the number of voters among the members.
func Voters(members []raft.Server) (voters int) {
	for _, s := range members {
		if s.Suffrage == raft.Voter {
			voters++
		}
	}
	return voters
}
