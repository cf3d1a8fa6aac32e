// Package consensus runs Raft for a node. It starts Raft on a [raftstore.Store] and a
// [transport.Layer], decides when to take snapshots, confirms leadership for reads, and transfers
// leadership. It also validates and edits peer requests and responses, and checks stored data where
// Raft does not. docs/internals/raft-changes.md lists these changes to Raft's behavior, each with its test.
//
// Package membership decides which nodes are members. Package node runs the leader-only components.
package consensus

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/network/resolver"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// LeaderPoll is how often a node that is waiting for a leader checks for one.
const LeaderPoll = 20 * time.Millisecond

// Options configures a [Participant].
type Options struct {
	ID        string
	Listen    string // Raft address; empty for a standalone node
	Advertise string // address at which other nodes dial this one; Listen by default
	// AlternateAddress is an optional second address at which this node may be reachable. If the
	// leader cannot reach the node at Advertise, the node asks it to try this one.
	AlternateAddress string
	Peers            map[string]string // Raft addresses of the initial members, by node ID
	TLS              *transport.TLS    // nil if connections are not encrypted
	Join             bool              // join an existing cluster instead of bootstrapping
	Wait             bool              // bootstrap only when [Participant.Bootstrap] is called
	Budget           transport.Budget
	ElectionTimeout  time.Duration
	MaxLogBytes      int64 // see compaction
	// ReplacePeriod is the minimum interval between replacements of corrupt snapshots, since a bad
	// disk may corrupt every one.
	ReplacePeriod time.Duration
	SnapshotStall time.Duration // see [transport.LayerOptions]
	Via           transport.Detours
	// KeepDeadLeader makes the node wait for the election timeout even if the leader's process has
	// exited. It is for tests that simulate a leader.
	KeepDeadLeader bool
	// Unfit returns why this node's clients would get no replies if node id were the leader, or "".
	// Other nodes are preferred as the next leader. If it is nil, all nodes qualify.
	Unfit func(id string) string
	// Listening, unless it is nil, is called once [Participant.Port] is open, before Raft loads its data.
	Listening func()
	Auth      *transport.PeerAuth
	Logger    *slog.Logger
}

// raftStatus is what other packages may read from Raft, once it has started.
type raftStatus interface {
	State() raft.RaftState // still Leader after this node has resigned, unlike [Participant.LeadsIn]
	CurrentTerm() uint64
	LastIndex() uint64
	CommitIndex() uint64
	AppliedIndex() uint64
	LeaderWithID() (raft.ServerAddress, raft.ServerID) // without the checks of [Participant.Leader]
}

// Participant is this node's Raft instance, with its store and transport.
type Participant struct {
	raftStatus
	options Options
	log     *slog.Logger
	Store   *raftstore.Store
	closers []io.Closer // parts of the transport

	Joining             bool // started to join a cluster, and not yet known to be a member
	Bootstrapping       bool // started to bootstrap with other nodes, and has not done so yet
	clusterCheckPending atomic.Bool
	dataLost            atomic.Bool

	Auth           *transport.PeerAuth
	Names          *resolver.Resolver // for all connections to Raft addresses
	Peers          *transport.Client  // for HTTP requests to those addresses
	dialed         transport.Sockets
	Compaction     *compaction
	MembersChanged chan struct{} // one slot; signaled when the members, the leader or Raft's state may have changed

	// restoring is held while Raft restores a backup, because that call would never return if Raft
	// shut down during it. The lock is only held until the backup is read or, without a quorum,
	// until leadership is lost.
	restoring sync.Mutex
	backup    atomic.Pointer[storedBackup] // from when Raft has read it until the state machine has
	staging   *staging
	proving   sync.Mutex // held by ProveLeadership and Change
	transfers transfers
	resigned  resignation
	pace      pace
	restores  atomic.Int64 // a copy of [fsm.FSM.Restores], so that handshakes do not wait for the state's lock

	Raft        *raft.Raft     // outside this package, only tests may use it
	Transport   raft.Transport // as Raft uses it
	Inflight    inflight
	Heartbeats  *Heartbeats
	notices     *commitNotices
	Metrics     Metrics
	created     time.Time // see [Proposal]
	rejectedLog rejectedLog
	closed      chan string      // IDs of nodes that have closed a connection
	Port        *transport.Port  // nil without a Raft address
	Layer       *transport.Layer // nil without a Raft address
	filter      *rpcFilter       // nil without a Raft address
	address     atomic.Pointer[raft.ServerAddress]
	Leaders     chan bool // leadership gained (true) and lost (false), in order; see raft.Config.NotifyCh
}

// New returns a Participant that has not been started. [Participant.Stop] closes store.
func New(store *raftstore.Store, o Options) *Participant {
	p := &Participant{
		options:        o,
		log:            o.Logger.With("node", o.ID),
		Store:          store,
		transfers:      transfers{turn: NewTurn()},
		pace:           pace{timeout: o.ElectionTimeout},
		Auth:           o.Auth,
		Names:          resolver.New(o.Logger.With("node", o.ID)),
		MembersChanged: make(chan struct{}, 1),
		Leaders:        make(chan bool, 64),
		Heartbeats:     NewHeartbeats(),
		notices:        newCommitNotices(),
		rejectedLog:    rejectedLog{signal: make(chan struct{}, 1)},
		closed:         make(chan string, closedBuffer),
		Metrics:        newMetrics(o.ID),
		created:        time.Now(),
	}
	p.Peers = p.NewClient()
	return p
}

// NewClient returns a client for HTTP requests to the other nodes' Raft ports.
func (p *Participant) NewClient() *transport.Client {
	client := transport.NewClient(p.options.TLS, p.Auth.Secrets, p.options.Via, p.Names, p.options.Budget)
	client.Dialed, client.Self = &p.dialed, p.Auth.Self
	return client
}

// Sockets returns the TCP connections with other nodes. It needs a Raft address.
func (p *Participant) Sockets() []net.Conn { return append(p.dialed.List(), p.Port.Accepted.List()...) }

// Start starts Raft with state as its state machine. If the store is empty, it also bootstraps the
// cluster, unless the node is joining one or must wait for the other initial members. After an
// error, Raft is not running.
func (p *Participant) Start(ctx context.Context, dir *datadir.Dir, state *fsm.FSM, host Host) error {
	machine := p.newMachine(state, p.options.MaxLogBytes, host)
	c, logger := p.options, RaftLogger(p.options.Logger)
	cluster := transport.Cluster{
		Members:  p.Configuration,
		Leader:   p.Leader,
		Restores: func() int { return int(p.restores.Load()) },
	}
	transport, err := p.Listen(logger)
	if err != nil {
		return err
	}
	conf := raft.DefaultConfig()
	conf.LocalID = raft.ServerID(c.ID)
	// An election starts after a random one to two timeouts, so at 250 ms a crashed leader is
	// replaced within about half a second. See [pace] for how the timeouts change.
	conf.HeartbeatTimeout = c.ElectionTimeout
	conf.ElectionTimeout = c.ElectionTimeout
	conf.LeaderLeaseTimeout = leaseOf(c.ElectionTimeout)
	conf.MaxAppendEntries = raftstore.MaxAppendEntries
	conf.CommitTimeout *= 4 // [commitNotices] announce commits; this only covers lost notices and retries
	conf.BatchApplyCh = true
	conf.NotifyCh = p.Leaders
	conf.ShutdownOnRemove = false // a removed node keeps running with the data that it has
	leading := &leader{self: conf.LocalID, revision: state.Revision}
	conf.Logger = p.withLeaseGrace(logger, leading.raft.Load)

	hasState, err := p.Store.HasState()
	if err != nil {
		return dir.Unreadable("the Raft log", err)
	}
	if hasState && p.Store.Last == 0 {
		if hasState, err = p.Store.ResetBootstrap(); err != nil {
			return dir.Unreadable("the Raft log", err)
		}
	}
	own := transport.LocalAddr()
	p.Transport = transport
	p.address.Store(&own)
	p.Joining = c.Join && (!hasState || dir.Joining())
	if p.Store.Last == 0 && !c.Join { // it may have stored a term, but it has received nothing yet
		if dir.Joining() {
			return fmt.Errorf("%w %s: this node was about to join a cluster; pass --join again, or delete %s to bootstrap a new cluster", errs.ErrDataDir, dir.Path, dir.JoinFile())
		}
	}
	if hasState && p.Store.Last == 0 && !p.Joining {
		return dir.Unreadable("the Raft log", errors.New("it is empty, although this node has been a member of a cluster"))
	}
	p.clusterCheckPending.Store(hasState && p.Port != nil)
	p.Store.Lead(leading, func(took time.Duration) { p.Metrics.stored.Observe(took.Seconds()) })
	err = p.Store.Start(ctx, func(log raft.LogStore, stable raft.StableStore, snapshots raft.SnapshotStore) (err error) {
		p.Raft, err = raft.NewRaft(conf, machine, log, pacedVotes{stable, &p.pace}, backupSnapshots{snapshots, &p.backup}, transport)
		return err
	})
	if err != nil {
		if _, _, damage := p.Store.NewestCorruption(); damage != nil {
			err = fmt.Errorf("%w: %w", err, damage)
		}
		return dir.Unreadable("the Raft log or a snapshot", err)
	}
	p.raftStatus = p.Raft
	p.serveIfWrittenSince()
	p.Raft.RegisterObserver(raft.NewObserver(nil, false, p.observe))
	leading.raft.Store(p.Raft) // until now, the log defers no write, which is slower but safe
	p.pace.start(p.Raft, conf.LocalID)
	p.adoptKnownAddress()
	p.Auth.SetCluster(cluster)
	if p.filter != nil {
		p.filter.raft.Store(p.Raft)
	}
	if err := p.resumeOrBootstrap(hasState); err != nil {
		return errors.Join(err, p.Shutdown()) // otherwise Raft would keep running without its store
	}
	return nil
}

// observe is a [raft.FilterFn] that signals MembersChanged itself, so its observer needs no
// channel.
func (p *Participant) observe(o *raft.Observation) bool {
	switch o.Data.(type) {
	case raft.LeaderObservation, raft.RaftState, raft.PeerObservation:
		timing.Wake(p.MembersChanged)
	}
	return false
}

// ExpectBackup is called before Start if the node will bootstrap its cluster from a backup. Until
// that is loaded, its count of restores is unknown.
func (p *Participant) ExpectBackup() { p.restores.Store(-1) }

// Listen opens the transport. A node without a Raft address has no peers and needs no port.
func (p *Participant) Listen(logger hclog.Logger) (raft.Transport, error) {
	c := p.options
	if c.Listen == "" {
		_, transport := raft.NewInmemTransport(raft.ServerAddress(c.ID))
		return transport, nil
	}
	port, err := transport.Listen(c.Listen, c.TLS, p.Auth, transport.NewConnLimit("Raft", c.Budget.MaxStrangers(), p.log))
	if err != nil {
		return nil, errs.Listen("Raft", c.Listen, err)
	}
	p.Port = port
	if c.Listening != nil {
		c.Listening()
	}
	p.Layer = transport.NewLayer(port.Raft, transport.LayerOptions{
		Advertise:     c.Advertise,
		TLS:           c.TLS,
		Auth:          p.Auth,
		Peers:         c.Peers,
		SnapshotStall: c.SnapshotStall,
		Via:           c.Via,
		Names:         p.Names,
		Dialed:        &p.dialed,
	})
	transport := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream:          p.Layer,
		MaxPool:         transportPool,
		MaxRPCsInFlight: pipelineBuffer,
		Timeout:         transport.Timeout,
		Logger:          logger.Named("transport"),
	})
	p.filter = newRPCFilter(p.Layer, p.Store.Log, transport.Consumer())
	p.filter.stand, p.filter.justVotedIn, p.filter.staged = p.standForElection, p.pace.justVotedIn, p.Staged
	p.filter.dataLost = p.DataLost
	links := newHeartbeatLinks(p.Layer, logger.Named("transport"))
	p.closers = append(p.closers, transport, links, p.notices, p.filter, port)
	t := Transport{
		NetworkTransport: transport, links: links, Acks: p.Heartbeats, notices: p.notices, filter: p.filter, store: p.Store,
		rejectedLog: &p.rejectedLog, resigned: &p.resigned, leads: p.LeadsIn, isCandidateIn: p.isCandidateIn, mayStand: p.awaitChecked,
		members: p.Configuration, address: p.Address, quick: c.ElectionTimeout / 4,
	}
	p.notices.leads = p.LeadsIn
	p.notices.send = func(id raft.ServerID, address raft.ServerAddress, notice *raft.AppendEntriesRequest) {
		// If this fails, Raft sends the commit index itself after its CommitTimeout.
		_ = t.appendChunk(id, address, notice, new(raft.AppendEntriesResponse))
	}
	return t, nil
}

// resumeOrBootstrap resumes participation in an existing cluster, or bootstraps a new one. It does
// neither if the node must first join a cluster or wait for the other initial members. A recorded
// agreement ends that wait; see TestInterruptedBootstrapResumes in node/test/members.
func (p *Participant) resumeOrBootstrap(hasState bool) error {
	c := p.options
	self := p.Auth.Self
	initial := self.InitialMembers()
	switch {
	case p.Joining:
		return nil
	case hasState:
		if err := self.Recover(p.directoryOf(c.ID)); err != nil {
			return err
		}
		if err := p.Participate(); err != nil || p.HasOtherVoter() {
			return err
		}
		p.campaign()
		return nil
	case initial == nil && c.Wait:
		p.Bootstrapping = true
		return nil
	case initial == nil:
		initial = map[string]string{c.ID: self.Get().Directory}
	}
	return p.Bootstrap(initial)
}

// directoryOf returns the ID of the data directory that holds a member's vote according to this
// node's log, or "" if the log does not record it.
func (p *Participant) directoryOf(member string) string {
	for _, s := range p.Raft.GetConfiguration().Configuration().Servers {
		if string(s.ID) == member {
			_, directory := transport.CutAddress(s.Address)
			return directory
		}
	}
	return ""
}

// Bootstrap creates a cluster from the given data directories, keyed by node ID, and starts
// participating in it. It also completes a bootstrap that an earlier run left unfinished.
func (p *Participant) Bootstrap(initial map[string]string) error {
	conf, err := p.initialConfiguration(initial)
	if err != nil {
		return err
	}
	if self := p.Auth.Self; self.InitialMembers() == nil {
		if err := self.RecordBootstrap(initial); err != nil {
			return err
		}
	}
	if _, ok := p.Inflight.Enter(); !ok {
		return raft.ErrRaftShutdown
	}
	defer p.Inflight.Leave()
	if err := p.Raft.BootstrapCluster(conf).Error(); err != nil {
		return fmt.Errorf("node: bootstrap the cluster: %w", err)
	}
	if err := p.Participate(); err != nil || !isFirstCandidate(initial, p.options.ID) {
		return err
	}
	p.campaign()
	return nil
}

// initialConfiguration returns the Raft configuration of a new cluster.
func (p *Participant) initialConfiguration(initial map[string]string) (conf raft.Configuration, err error) {
	c := p.options
	for _, id := range slices.Sorted(maps.Keys(initial)) {
		hostPort, ok := c.Peers[id]
		if !ok && id != c.ID {
			return conf, errs.BadConfig("%s do not include %q, but this node has already started to bootstrap a cluster with it; list the same nodes as before", errs.Field("Peers"), id)
		}
		s := raft.Server{ID: raft.ServerID(id), Address: p.Address()}
		if ok {
			s.Address = raft.ServerAddress(hostPort)
		}
		if p.Port != nil {
			s.Address = transport.MemberAddress(string(s.Address), initial[id])
		}
		conf.Servers = append(conf.Servers, s)
	}
	return conf, nil
}

// Participate lets Raft receive requests from other nodes. The node must have bootstrapped its
// cluster or been admitted to it. Otherwise a voter whose data directory was wiped could vote again
// and count toward the quorum for an entry.
func (p *Participant) Participate() error {
	if err := p.Auth.Self.Begin(); err != nil {
		return err
	}
	if p.Port != nil {
		p.Port.Raft.Open()
	}
	return nil
}

// Shutdown waits for all in-flight calls to return, and then shuts Raft down.
func (p *Participant) Shutdown() error {
	p.Inflight.end()
	p.restoring.Lock()
	defer p.restoring.Unlock()
	ended := p.Raft.Shutdown()
	if p.Layer != nil {
		p.Layer.HangUp()
		defer p.filter.stop()
	}
	return ended.Error()
}

// Stop closes the transport and the store. If Raft was started, it must have been shut down.
func (p *Participant) Stop() error {
	p.Names.Close()
	var ended []error
	for _, c := range p.closers {
		ended = append(ended, c.Close())
	}
	return errors.Join(append(ended, p.Store.Close())...)
}

// Committed returns this node's commit index, capped at the last entry on its own disk. As the
// leader, it never sends a follower a higher commit index.
func (p *Participant) Committed() uint64 { return p.Store.Stored(p.Raft.CommitIndex()) }

// FirstCommit returns the first commit index received from a leader since startup, or 0 if there
// has been none.
func (p *Participant) FirstCommit() uint64 {
	if p.filter == nil { // a single node without a Raft port
		return 0
	}
	return p.filter.firstCommit.Load()
}

// Leader returns the ID of the current leader, or "" if this node knows none.
func (p *Participant) Leader() string {
	_, id := p.Raft.LeaderWithID()
	// A candidate has no leader, but Raft may still report the previous one if its last heartbeat
	// raced with a leadership transfer to this node. A wrong result would only misdirect a request,
	// which a former leader rejects.
	if p.Raft.State() == raft.Candidate || id == p.self() && p.resigned.covers(p.Raft.CurrentTerm()) || p.isSilent(id) {
		return ""
	}
	return string(id)
}

// isSilent reports whether Raft would have forgotten the leader by now, if its main loop were not
// waiting for the disk. Heartbeats bypass that loop.
func (p *Participant) isSilent(leader raft.ServerID) bool {
	limit := 2 * p.options.ElectionTimeout
	switch {
	case p.Store.Activity().Writing <= limit:
		return false
	case leader != p.self():
		return time.Since(p.Raft.LastContact()) > limit
	}
	return !p.majority(func(id raft.ServerID) bool {
		k, ok := p.Heartbeats.Of(id, p.Raft.CurrentTerm())
		return ok && time.Since(k.Heard) <= limit
	})
}

// LeadsIn reports whether this node is currently the leader in term.
func (p *Participant) LeadsIn(term uint64) bool {
	return p.Raft.State() == raft.Leader && p.Raft.CurrentTerm() == term && !p.resigned.covers(term)
}

// isCandidateIn reports whether this node is currently a candidate in term.
func (p *Participant) isCandidateIn(term uint64) bool {
	return p.Raft.State() == raft.Candidate && p.Raft.CurrentTerm() == term
}

// ClusterCheckPending is true from a restart until package membership has checked that no other
// cluster has taken the place of this one. In the meantime the node asks for no votes, and must not
// serve.
func (p *Participant) ClusterCheckPending() bool { return p.clusterCheckPending.Load() }

// EndCheck lets the node stand for election and serve; see [Participant.ClusterCheckPending].
func (p *Participant) EndCheck() { p.clusterCheckPending.Store(false) }

// awaitChecked waits while the node is unchecked. It returns false if this node stops being a
// candidate first.
func (p *Participant) awaitChecked() bool {
	for p.ClusterCheckPending() {
		if r := p.filter.raft.Load(); r == nil || r.State() != raft.Candidate {
			return false
		}
		time.Sleep(LeaderPoll)
	}
	return true
}

// Servers returns the members, with plain host:port addresses. A change takes effect as soon as it
// is in the log, even before it is committed. A joining node has no members until it hears from the
// cluster.
func (p *Participant) Servers() []raft.Server { return transport.HostPorts(p.Configuration()) }

// Configuration returns the members with the addresses in Raft's configuration; see
// [transport.MemberAddress].
func (p *Participant) Configuration() []raft.Server {
	return p.Raft.GetConfiguration().Configuration().Servers
}

func (p *Participant) self() raft.ServerID { return raft.ServerID(p.options.ID) }

// HasOtherVoter reports whether another node could become the leader.
func (p *Participant) HasOtherVoter() bool {
	return slices.ContainsFunc(p.Servers(), func(s raft.Server) bool { return s.Suffrage == raft.Voter && s.ID != p.self() })
}

// Address returns the address at which the other nodes dial this one.
func (p *Participant) Address() raft.ServerAddress { return *p.address.Load() }

// AlternateAddress returns this node's other possible address, or "" if it has none; see [Options].
func (p *Participant) AlternateAddress() raft.ServerAddress {
	if other := raft.ServerAddress(p.options.AlternateAddress); other != p.Address() {
		return other
	}
	return raft.ServerAddress(p.options.Advertise)
}

// Move changes this node's address after the leader has reached it there.
func (p *Participant) Move(to raft.ServerAddress) {
	p.log.Info("the other nodes reach this one at a new address", "address", string(to), "before", string(p.Address()))
	p.address.Store(&to)
}

// adoptKnownAddress switches to Options.AlternateAddress if that is this node's address in Raft's
// configuration.
func (p *Participant) adoptKnownAddress() {
	for _, s := range transport.HostPorts(p.Configuration()) {
		if s.ID == p.self() && p.options.AlternateAddress != "" && s.Address == raft.ServerAddress(p.options.AlternateAddress) {
			p.address.Store(&s.Address)
		}
	}
}

// leader implements [raftstore.Leader].
type leader struct {
	self     raft.ServerID
	revision func() uint64             // of the state machine
	raft     atomic.Pointer[raft.Raft] // nil while Raft starts
}

// HasFollowers implements [raftstore.Leader].
func (l *leader) HasFollowers() bool {
	r := l.raft.Load()
	return r != nil && r.State() == raft.Leader && l.hasOtherVoters(r)
}

// HoldsOnlyCopy implements [raftstore.Leader].
func (l *leader) HoldsOnlyCopy(index uint64) bool {
	r := l.raft.Load()
	return r != nil && !l.hasOtherVoters(r) && index <= l.revision()
}

func (l *leader) hasOtherVoters(r *raft.Raft) bool {
	return slices.ContainsFunc(r.GetConfiguration().Configuration().Servers, func(s raft.Server) bool {
		return s.Suffrage == raft.Voter && s.ID != l.self
	})
}

// StepDown implements [raftstore.Leader]. Raft steps down when it fails to store an entry, so
// StepDown appends a barrier, which will fail.
func (l *leader) StepDown() { go l.raft.Load().Barrier(0) }
