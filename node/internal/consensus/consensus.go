// Package consensus runs Raft for a node. It starts Raft on a [raftstore.Store] and a
// [transport.Layer], decides when a snapshot replaces the log, proves for reads that this node
// still leads, and hands leadership over. It also checks what Raft does not check itself in the
// requests of other nodes and in the data on the disk.
//
// Package membership decides which nodes are members. Package node runs the parts that only a
// leader has.
package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
)

const transportPool = 3 // idle connections that the transport keeps to each node

// Options are the settings of a [Participant].
type Options struct {
	ID        string
	Listen    string // Raft address; empty for a node that is the only one of its cluster
	Advertise string // address at which other nodes dial this one; Listen by default
	// Elsewhere is another address at which this node may be; empty: none. If the leader does not reach the
	// node at Advertise, the node asks it to try this one.
	Elsewhere       string
	Peers           map[string]string // Raft addresses of the founders, by node id
	TLS             *transport.TLS    // nil if connections are not encrypted
	Join            bool              // join an existing cluster; do not found one
	Wait            bool              // found a cluster only when [Participant.Found] is called
	Strangers       int               // limit for open connections whose peer has not proved to be a node
	ElectionTimeout time.Duration
	MaxLogBytes     int64 // see compaction
	// ReplacePeriod is the least time between two snapshots that replace damaged ones. The disk may
	// damage every snapshot.
	ReplacePeriod time.Duration
	SnapshotStall time.Duration // see [transport.LayerOptions]
	// KeepDeadLeader makes the node wait for the election timeout even if the leader's process has
	// ended. It is for tests that simulate a leader.
	KeepDeadLeader bool
	// RouteTo reports whether clients of this node would get answers if another one led. Such a node is
	// preferred as the next leader. nil: always.
	RouteTo func(id string) bool
	Auth    *transport.PeerAuth
	Logger  *slog.Logger
}

// LeaderPoll is how often a node that needs a leader checks whether there is one.
const LeaderPoll = 20 * time.Millisecond

// Participant is Raft on this node, with its store and its transport.
type Participant struct {
	options Options
	log     *slog.Logger
	Store   *raftstore.Store
	closers []io.Closer // parts of the transport

	Joining  bool // the node was started to join a cluster, and is not known to be a member yet
	Founding bool // the node was started to found a cluster with others, and has not done so yet

	Auth           *transport.PeerAuth
	Compaction     *compaction
	MembersChanged chan struct{} // one slot; full after a change of the members was committed

	// restoring is held while Raft restores a backup. If Raft were shut down meanwhile, it would
	// never answer. The lock is not held for long: until the backup is read and, if there is no
	// majority, until leadership is lost.
	restoring sync.Mutex
	proving   sync.Mutex // held by Prove and Change
	transfers transfers

	Raft       *raft.Raft
	Transport  raft.Transport // as Raft uses it
	Inflight   inflight
	Heartbeats *Heartbeats
	notices    *commitNotices
	Metrics    Metrics
	created    time.Time        // see [Proposal]
	refused    chan struct{}    // one slot; see [Transport]
	closed     chan string      // ids of nodes that have closed a connection
	TLS        *transport.TLS   // nil if connections are not encrypted
	Port       *transport.Port  // nil without a Raft address
	Layer      *transport.Layer // nil without a Raft address
	filter     *rpcFilter       // nil without a Raft address
	address    atomic.Pointer[raft.ServerAddress]
	Leaders    chan bool // leadership gained (true) and lost (false), in order; see raft.Config.NotifyCh
}

// New returns a Participant that is not started yet. [Participant.Stop] closes store.
func New(store *raftstore.Store, o Options) *Participant {
	return &Participant{options: o, log: o.Logger.With("node", o.ID), Store: store, transfers: transfers{turn: NewTurn()}, Auth: o.Auth, TLS: o.TLS, MembersChanged: make(chan struct{}, 1), Leaders: make(chan bool, 64), Heartbeats: NewHeartbeats(), notices: newCommitNotices(), refused: make(chan struct{}, 1), closed: make(chan string, closedRoom), Metrics: newMetrics(o.ID), created: time.Now()}
}

// Start starts Raft with state as its state machine. If the store is empty, it also founds the
// cluster, unless the node is to join one or has to wait for the other founders. After an error Raft does not run.
func (n *Participant) Start(ctx context.Context, dir *datadir.Dir, state *fsm.FSM, host Host) error {
	n.Compaction = newCompaction(state, n.options.MaxLogBytes, state.Revision, host.Over, host.Recorded, n.Store.Restoring)
	machine := &machine{compaction: n.Compaction, fsm: state, store: n.Store, host: host, membersChanged: n.MembersChanged, notices: n.notices, metrics: n.Metrics}
	c, logger := n.options, RaftLogger(n.options.Logger)
	transport, err := n.Listen(logger)
	if err != nil {
		return err
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.ID)
	// An election begins after one to two timeouts, at random. So with 250 ms, a crashed leader is
	// replaced within about half a second.
	conf.HeartbeatTimeout = c.ElectionTimeout
	conf.ElectionTimeout = c.ElectionTimeout
	conf.LeaderLeaseTimeout = c.ElectionTimeout * 9 / 10 // several heartbeats, see [leaderPace]
	conf.MaxAppendEntries = raftstore.MaxAppendEntries
	conf.CommitTimeout *= 4 // followers learn of commits from [commitNotices]; this covers lost ones, and retries
	conf.BatchApplyCh = true
	conf.NotifyCh = n.Leaders
	conf.ShutdownOnRemove = false // a removed node continues with the data that it has
	conf.Logger = logger

	founded, err := n.Store.Begun()
	if err != nil {
		return dir.Unreadable("the Raft log", err)
	}
	if founded && n.Store.Last == 0 {
		if founded, err = n.Store.ForgetFounding(); err != nil {
			return dir.Unreadable("the Raft log", err)
		}
	}
	own := transport.LocalAddr()
	n.Transport = transport
	n.address.Store(&own)
	n.Joining = c.Join && (!founded || dir.Joining())
	if n.Store.Last == 0 && !c.Join { // it may have stored a term, but it has received nothing yet
		if dir.Joining() {
			return fmt.Errorf("%w %s: this node was about to join a cluster; pass Join (--join) again, or delete %s to bootstrap a new cluster", errs.ErrDataDir, dir.Path, dir.JoinFile())
		}
	}
	if founded && n.Store.Last == 0 && !n.Joining {
		return dir.Unreadable("the Raft log", errors.New("it is empty, although this node has been a member of a cluster"))
	}
	leading := &leader{self: conf.LocalID}
	n.Store.Lead(leading, func(took time.Duration) { n.Metrics.stored.Observe(took.Seconds()) })
	err = n.Store.Start(ctx, func(log raft.LogStore, stable raft.StableStore, snapshots raft.SnapshotStore) (err error) {
		n.Raft, err = raft.NewRaft(conf, machine, log, stable, snapshots, transport)
		return err
	})
	if err != nil {
		if _, _, damage := n.Store.Damage(); damage != nil {
			err = fmt.Errorf("%w: %w", err, damage)
		}
		return dir.Unreadable("the Raft log or a snapshot", err)
	}
	leading.raft.Store(n.Raft)
	n.takeKnownAddress()
	if n.filter != nil {
		n.filter.raft.Store(n.Raft)
	}
	if err := n.continueOrFound(founded); err != nil {
		return errors.Join(err, n.Shutdown()) // otherwise Raft would go on without its store
	}
	return nil
}

// continueOrFound lets the node take part in its cluster, or founds one. It does neither if the
// node has to join a cluster first, or to wait for the other founders.
func (n *Participant) continueOrFound(founded bool) error {
	c := n.options
	self := n.Auth.Self
	founders := self.Founders()
	switch {
	case n.Joining:
		return nil
	case founded:
		if err := self.Recover(n.directoryOf(c.ID)); err != nil {
			return err
		}
		if err := n.TakePart(); err != nil || n.HasOtherVoter() {
			return err
		}
		return n.campaign()
	case founders == nil && c.Wait:
		n.Founding = true
		return nil
	case founders == nil:
		founders = map[string]string{c.ID: self.Get().Directory}
	}
	return n.Found(founders)
}

// directoryOf returns the id of the data directory to which a member's vote belongs, according to
// this node's log. It is empty if the log does not have it.
func (n *Participant) directoryOf(member string) string {
	for _, s := range n.Raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == member {
			_, directory := transport.CutAddress(s.Address)
			return directory
		}
	}
	return ""
}

// Found founds a cluster with these data directories, by node id, and takes part in it. If an
// earlier start was interrupted while it founded the cluster, Found completes that.
func (n *Participant) Found(founders map[string]string) error {
	conf, err := n.foundingMembers(founders)
	if err != nil {
		return err
	}
	if self := n.Auth.Self; self.Founders() == nil {
		if err := self.Found(founders); err != nil {
			return err
		}
	}
	if _, ok := n.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer n.Inflight.Leave()
	if err := n.Raft.BootstrapCluster(conf).Error(); err != nil {
		return fmt.Errorf("node: bootstrap the cluster: %w", err)
	}
	if err := n.TakePart(); err != nil || !isFirstCandidate(founders, n.options.ID) {
		return err
	}
	return n.campaign()
}

// TakePart lets Raft receive requests of other nodes. The node must have founded its cluster, or
// have become a member. Otherwise a voter whose data directory was emptied would vote again, and
// would count for the majority that stores an entry.
func (n *Participant) TakePart() error {
	if err := n.Auth.Self.Begin(); err != nil {
		return err
	}
	if n.Port != nil {
		n.Port.Raft.Open()
	}
	return nil
}

// Listen opens the transport. A node without a Raft address has no other nodes, and needs no port.
func (n *Participant) Listen(logger hclog.Logger) (raft.Transport, error) {
	c := n.options
	if c.Listen == "" {
		_, transport := raft.NewInmemTransport(raft.ServerAddress(c.ID))
		return transport, nil
	}
	port, err := transport.Listen(c.Listen, c.TLS, transport.NewConnLimit("Raft", c.Strangers, n.log))
	if err != nil {
		return nil, errs.Listen("Raft", c.Listen, err)
	}
	n.Port = port
	n.Layer = transport.NewLayer(port.Raft, transport.LayerOptions{Advertise: c.Advertise, TLS: c.TLS, Auth: n.Auth, Peers: c.Peers, SnapshotStall: c.SnapshotStall})
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          n.Layer,
		MaxPool:         transportPool,
		MaxRPCsInFlight: pipelineRoom,
		Timeout:         transport.Timeout,
		Logger:          logger.Named("transport"),
	})
	n.filter = newRPCFilter(n.Layer, n.Store.Log, transport.Consumer())
	n.filter.stand = n.standForElection
	n.closers = append(n.closers, transport, n.notices, n.filter, port)
	t := Transport{transport, n.Heartbeats, n.notices, n.filter, n.Store, n.refused, n.LeadsIn, n.Configuration, n.Address}
	n.notices.leads = n.LeadsIn
	n.notices.send = func(id raft.ServerID, address raft.ServerAddress, notice *raft.AppendEntriesRequest) {
		// After an error, Raft itself sends the commit index after its CommitTimeout.
		_ = t.appendChunk(id, address, notice, new(raft.AppendEntriesResponse))
	}
	return t, nil
}

// foundingMembers returns the members with which a new cluster begins.
func (n *Participant) foundingMembers(founders map[string]string) (conf raft.Configuration, err error) {
	c := n.options
	for _, id := range slices.Sorted(maps.Keys(founders)) {
		hostPort, ok := c.Peers[id]
		if !ok && id != c.ID {
			return conf, errs.BadConfig("%s do not include %q, but this node has already started to bootstrap a cluster with it; list the same nodes as before", errs.Field("Peers"), id)
		}
		s := raft.Server{ID: raft.ServerID(id), Address: n.Address()}
		if ok {
			s.Address = raft.ServerAddress(hostPort)
		}
		if n.Port != nil {
			s.Address = transport.MemberAddress(string(s.Address), founders[id])
		}
		conf.Servers = append(conf.Servers, s)
	}
	return conf, nil
}

// Shutdown waits until Raft has answered all calls that are under way, and shuts it down.
func (n *Participant) Shutdown() error {
	n.Inflight.end()
	n.restoring.Lock()
	defer n.restoring.Unlock()
	ended := n.Raft.Shutdown()
	if n.Layer != nil {
		n.Layer.HangUp()
		defer n.filter.stop()
	}
	return ended.Error()
}

// Barrier waits until this node has applied everything that was committed before the call. It
// returns an error if this node does not lead.
func (n *Participant) Barrier() error {
	if _, ok := n.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer n.Inflight.Leave()
	return n.Raft.Barrier(0).Error()
}

// verify makes Raft ask the other nodes whether this node leads. See [Participant.Prove].
func (n *Participant) verify() error {
	if _, ok := n.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer n.Inflight.Leave()
	return n.Raft.VerifyLeader().Error()
}

// Stop closes the transport and the store. If Raft was started, it must have been shut down.
func (n *Participant) Stop() error {
	var ended []error
	for _, c := range n.closers {
		ended = append(ended, c.Close())
	}
	return errors.Join(append(ended, n.Store.Close())...)
}

// Committed returns the commit index that this node knows, or the last entry on its disk if that is
// lower. While this node leads, it tells no follower a higher commit index.
func (n *Participant) Committed() uint64 { return n.Store.Stored(n.Raft.CommitIndex()) }

// FirstCommit returns the first commit index that a leader has sent since the start, or 0 before
// that.
func (n *Participant) FirstCommit() uint64 { return n.filter.firstCommit.Load() }

// Leader returns the id of the leader that this node knows, or an empty string.
func (n *Participant) Leader() string {
	_, id := n.Raft.LeaderWithID()
	// A candidate has no leader. But Raft may still name the previous one, if that has handed
	// leadership over to this node, and its last heartbeat came at the same time.
	if n.Raft.State() == raft.Candidate {
		return ""
	}
	return string(id)
}
