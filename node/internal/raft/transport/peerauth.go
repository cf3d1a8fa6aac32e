package transport

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// PeerAuth decides which nodes may exchange Raft messages with this one. Raft itself checks neither
// a peer's cluster nor its process, so a node with another cluster's data and a higher term would
// overwrite all acknowledged data.
//
// A peer is rejected if it has another cluster's data, a different data directory than it joined
// with, or a copy of a running member's data, or if it is found at another member's address.
type PeerAuth struct {
	PeerAuthOptions
	Run string // see [Process]
	// Caller is the last node of another cluster that has dialed this one and may have the better
	// claim to its address.
	Caller atomic.Pointer[Process]

	cluster  atomic.Pointer[Cluster] // nil before Raft runs
	stopOnce sync.Once

	mu    sync.Mutex
	peers map[string]knownPeer // running processes by node ID
	// foreign maps a member's ID to the other cluster whose node was seen using that ID.
	foreign   map[string]string
	findOther FindOther
	isRunning IsRunning
	runs      map[string]run // newest process that has dialed this node, by node ID
}

// knownPeer is the process that uses a node ID.
type knownPeer struct {
	directory string
	run       string // see [Process]
	address   string // at which it listens
	heard     time.Time
}

// MinRecent is the smallest useful value for PeerAuthOptions.Recent.
const MinRecent = 3 * time.Second

// PeerAuthOptions configures a [PeerAuth].
type PeerAuthOptions struct {
	Self    *datadir.IdentityFile
	Secrets *Secrets     // nil if TLS authenticates the peers
	Dir     *datadir.Dir // records why the node has stopped; nil for an in-memory node
	// Recent is how long after its last message a connected process counts as running, so that no
	// other may use its node ID.
	Recent time.Duration
	// Tenure returns [Standing.Tenure]. It is called only once Raft runs, and may be nil.
	Tenure func() time.Duration
	Logger *slog.Logger
	Fail   func(error) // called when this node must stop
	// Closed is called when a peer closes a connection, with its ID and whether that was its last
	// one. It must not block.
	Closed func(id string, last bool)
}

// NewPeerAuth returns a PeerAuth for the node o.Self.
func NewPeerAuth(o PeerAuthOptions) *PeerAuth {
	return &PeerAuth{
		PeerAuthOptions: o, Run: uuid.NewString(),
		peers: make(map[string]knownPeer), foreign: make(map[string]string), runs: make(map[string]run),
	}
}

// Cluster is how a [PeerAuth] learns the state of this node's cluster.
type Cluster struct {
	Members  func() []raft.Server
	Leader   func() string // its ID, or ""
	Restores func() int    // see [Standing]
}

// SetCluster must be called once Raft runs, and before it accepts connections.
func (a *PeerAuth) SetCluster(c Cluster) { a.cluster.Store(&c) }

// check returns an error if this node must not exchange Raft messages with a peer. at is the dialed
// address from Raft's configuration, or empty for an incoming connection.
//
// If two processes share a node ID, the one at the member's address is the member, and the other's
// connections are closed. An incoming process is refused while the other one is running, unless it
// has the member's data directory. Even then it has to retry while the leader has that ID, because
// this node may have missed the replacement of that directory. It also has to retry if the other one
// does not respond: that one may have exited, although a busy node has yet to see its connections
// close.
//
// An earlier process with the same directory has either exited or is no longer the member. Its
// connections are closed, so that nothing that it still sends is attributed to the member.
func (a *PeerAuth) check(conn *streamConn, shown handshake, at raft.ServerAddress) error {
	peer := shown.Identity
	self := a.Self.Get()
	dialed := at != ""
	if self.Cluster != "" && peer.Cluster != "" && self.Cluster != peer.Cluster {
		process, contact := shown.process(conn.RemoteAddr()), dialedByPeer
		if dialed {
			process.At, contact = conn.RemoteAddr().String(), dialedPeer
		}
		return a.rejectOtherCluster(conn, process, contact)
	}
	if member, ok := a.memberAt(at); dialed && ok && string(member) != peer.Node {
		return a.rejectOtherNode(member, at, peer)
	}
	if _, directory := CutAddress(at); directory != "" && directory != peer.Directory {
		return a.rejectOtherDirectory(peer, directory)
	}
	conn.setPeer(peer, shown.Run) // must precede the update of a.peers; see streamConn.Close
	isMember := dialed || slices.ContainsFunc(a.members(), func(s raft.Server) bool {
		_, directory := CutAddress(s.Address)
		return string(s.ID) == peer.Node && directory != "" && directory == peer.Directory
	})
	cluster := a.cluster.Load()
	leads := cluster != nil && cluster.Leader() == peer.Node
	now, address := time.Now(), shown.process(conn.RemoteAddr()).At
	duplicate := !isMember && a.hasRunningRival(peer, address)
	a.mu.Lock()
	delete(a.foreign, peer.Node)
	known, ok := a.peers[peer.Node]
	other := ok && known.directory != peer.Directory
	contested := other && !dialed && now.Sub(known.heard) < a.Recent
	refuse := peer.Node == self.Node && peer.Directory != self.Directory || contested && duplicate
	if !refuse && contested && (leads || !isMember) {
		a.mu.Unlock()
		return fmt.Errorf("another process with the ID %s is still connected", peer.Node)
	}
	if !refuse {
		other = other || ok && known.run != shown.Run
		a.peers[peer.Node] = knownPeer{peer.Directory, shown.Run, address, now}
	}
	if !refuse && dialed {
		a.runs[peer.Node] = run{id: shown.Run}
	}
	a.mu.Unlock()
	if refuse {
		a.Logger.With("peer", peer.Node).Warn("rejected a second process with the same node ID; stop it, or assign it a unique ID",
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

// IsRunning reports whether the process p responds.
type IsRunning func(ctx context.Context, p Process) bool

// SetIsRunning sets the function that tells a duplicate from a replacement. Until it is set, no
// process is stopped as a duplicate of another peer.
func (a *PeerAuth) SetIsRunning(running IsRunning) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isRunning = running
}

// hasRunningRival reports whether a connected process has the node ID of the peer that listens at
// address, but another data directory, and still responds.
func (a *PeerAuth) hasRunningRival(peer datadir.Identity, address string) bool {
	a.mu.Lock()
	rival, connected := a.peers[peer.Node]
	running := a.isRunning
	a.mu.Unlock()
	if !connected || rival.directory == peer.Directory || rival.address == address || time.Since(rival.heard) >= a.Recent || running == nil {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout/2) // the peer is waiting for the handshake
	defer cancel()
	return running(ctx, Process{Identity: datadir.Identity{Node: peer.Node}, Run: rival.run, At: rival.address})
}

// rejectOtherNode rejects a node found at another member's address. Raft sends requests to
// addresses, not IDs, so it would also credit that node's vote and stored entries to the other
// member.
func (a *PeerAuth) rejectOtherNode(member raft.ServerID, at raft.ServerAddress, peer datadir.Identity) error {
	a.Logger.With("member", string(member)).Warn("rejected a different node found at a member's address; check where the address points, or remove the member and let it rejoin with the right address",
		"address", string(at), "found", peer.Node)
	return fmt.Errorf("%s was found at %s, the address of %s", peer.Node, at, member)
}

// rejectOtherDirectory rejects a member that runs on a different data directory than it joined
// with. Its vote belongs to the original directory, which holds the votes and entries that the
// member must never forget.
func (a *PeerAuth) rejectOtherDirectory(peer datadir.Identity, directory string) error {
	a.Logger.With("member", peer.Node).Warn("rejected a member that is running on a different data directory than it joined with; start it with the original, or remove the member and let it rejoin",
		"directory", peer.Directory, "expected", directory)
	return fmt.Errorf("%s is running on data directory %s instead of %s", peer.Node, peer.Directory, directory)
}

// rejectCopy rejects the process at from, which runs on a copy of a running member's data
// directory. It would vote and acknowledge entries in the member's name, without the member's
// knowledge.
func (a *PeerAuth) rejectCopy(peer handshake, from, member string) error {
	a.Logger.With("peer", peer.Node).Warn("rejected a process that is running on a copy of a running member's data directory; stop one of the two",
		"address", from, "member", member)
	return fmt.Errorf("%w: %s at %s, and at %s", errs.ErrSameID, peer.Node, from, member)
}

// failSameID stops this node because a peer reports another process with the same ID. If other is
// set, it is the address of that process, which also has the same data directory ID.
func (a *PeerAuth) failSameID(by string, at net.Addr, other string) error {
	if other != "" {
		err := fmt.Errorf("%w, %s, at %s, and one of the two data directories is a copy of the other, as %s at %v reports; stop one of the two; a new node needs a unique ID and an empty directory",
			errs.ErrSameID, a.Self.Get().Node, other, by, at)
		a.Fail(err)
		return err
	}
	err := fmt.Errorf("%w, %s, as %s at %v reports; stop one of the two, or assign it a unique ID", errs.ErrSameID, a.Self.Get().Node, by, at)
	a.Fail(err)
	return err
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

// Connected reports whether a process with this node ID is connected. After a host or network
// failure, it may keep returning true for a while, and so it does while Raft's pool holds an idle
// connection to a process that has exited.
func (a *PeerAuth) Connected(id string) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	_, ok := a.peers[id]
	return ok
}

// forget removes a process that has no connections left, so that another one may use its node ID.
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

// members returns the members, as far as this node knows them. Before Raft runs there are none.
func (a *PeerAuth) members() []raft.Server {
	if c := a.cluster.Load(); c != nil {
		return c.Members()
	}
	return nil
}

// memberAt returns the member with this address in Raft's configuration.
func (a *PeerAuth) memberAt(at raft.ServerAddress) (raft.ServerID, bool) {
	for _, s := range a.members() {
		if s.Address == at {
			return s.ID, true
		}
	}
	return "", false
}

// Process identifies one run of a node. A copy of a data directory, for example on a cloned host,
// has the original's node and directory IDs, so only Run tells the two processes apart.
type Process struct {
	datadir.Identity
	Run string `json:"run,omitempty"` // random, chosen at startup
	At  string `json:"at,omitempty"`  // address at which it listens for other nodes
	// Standing is nil before Raft runs, and if it does not fit in a handshake.
	Standing *Standing `json:"standing,omitempty"`
	// Fallback is set if the dialed address is listed only in Peers, so another cluster may use it
	// by now.
	Fallback bool `json:"fallback,omitempty"`
}

// FindOther checks whether a process other than p runs at the member's address, on a copy of the
// same data directory. It returns that address, or "" if there is no such process or nothing
// responds.
type FindOther func(ctx context.Context, p Process) (address string)

// SetFindOther sets the function that tells a restarted or moved member from a copy that runs
// alongside it. Until it is set, all processes are accepted.
func (a *PeerAuth) SetFindOther(find FindOther) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.findOther = find
}

// run caches the check of one process: its Run, and the member's address if the process is a copy.
type run struct{ id, other string }

// otherProcess returns the member's address if the incoming process p runs on a copy of its data
// directory. The result is cached until another process connects under the same node ID, so a node
// whose old host is unreachable waits for the timeout only once.
func (a *PeerAuth) otherProcess(p Process) string {
	a.mu.Lock()
	find, known := a.findOther, a.runs[p.Node]
	a.mu.Unlock()
	if find == nil {
		return ""
	}
	if known.id == p.Run {
		return known.other
	}
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	now := run{p.Run, find(ctx, p)}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.runs[p.Node] = now
	return now.other
}

// peerAddress returns a dialable address for a peer that reports listening at listens. If that has
// no usable host, it substitutes the host that the peer connected from.
func peerAddress(listens string, from net.Addr) string {
	if Dialable(listens) {
		return listens
	}
	host, _, err := net.SplitHostPort(from.String())
	_, port, wrong := net.SplitHostPort(listens)
	if err != nil || wrong != nil {
		return from.String()
	}
	return net.JoinHostPort(host, port)
}
