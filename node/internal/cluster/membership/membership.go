// Package membership decides which nodes belong to the cluster. It bootstraps a cluster, and
// handles joins, promotions, address changes and removals. It changes Raft's configuration through
// package consensus, one change at a time. It also finds the log format that all members support.
// Its background goroutines belong to the node's [lifecycle.Life].
package membership

import (
	"context"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/wire/protocol"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/nats/publishing"
	"github.com/watchcast/watchcast/node/internal/raft/consensus"
	"github.com/watchcast/watchcast/node/internal/raft/datadir"
)

// Options configures [Members].
type Options struct {
	Consensus     *consensus.Participant
	Machine       *fsm.FSM
	Publishing    *publishing.Publishing
	Dir           *datadir.Dir // nil if the node keeps its data in memory
	ID            string
	Raft          string // Raft address, as configured
	DataDir       string
	Peers         map[string]string // Raft addresses of the initial members, by node ID
	Join          string            // HTTP URL of a node in the cluster to join, if any
	JoinsRaftPort bool              // Join is the URL of a Raft port, not of the HTTP API
	AutoJoin      []string          // Raft addresses whose hosts resolve to all nodes; see autoJoin
	JoinClient    func() (*http.Client, error)
	Nonvoter      bool // stay a non-voter after the join
	// LoneBootstrap is set if the node's flags would bootstrap a cluster of its own on an empty
	// directory. It tells an operator how to change them.
	LoneBootstrap   string
	ElectionTimeout time.Duration
	ListenFirst     time.Duration // how long to listen for another cluster before bootstrapping
	AwaitBeacons    time.Duration // how long a beacon takes to arrive; 0 if no other node shares the NATS server
	Places          []string      // the node's NATS servers and subjects; see [datadir.Dir.HasServed]
	AwaitCallers    time.Duration // how long a cluster takes to dial a member that has started
	Headroom        int           // bytes that a message needs in addition to its value
	ChangeTimeout   time.Duration // for a membership change over HTTP
	Formats         Formats
	Access          func() datadir.Access // what this node requires of its clients at present
}

// Host is what [Members] needs from the node.
type Host interface {
	// AwaitLeadership waits until this node is the leader and ready to serve, or until ctx ends. It
	// returns the term and a channel that is closed when the term ends. It fails with
	// [errs.ErrNotLeader] if another node is the leader.
	AwaitLeadership(ctx context.Context) (term uint64, over <-chan struct{}, err error)
	// CheckpointClock writes the cluster's time to the log, so that the next leader continues from
	// it.
	CheckpointClock()
	// AddRoutes makes the node's NATS server dial these route addresses, by node ID, where it lacks
	// a route. It may take seconds.
	AddRoutes(ctx context.Context, members map[string]string) error
	// FollowBeacons calls receive for the beacons of every cluster on the node's subjects, until stop
	// is called.
	FollowBeacons(receive func(protocol.Beacon)) (stop func(), err error)
	MaxPayload() int64              // maximum payload of the node's NATS server, in bytes
	ShutdownCause() error           // why Raft has shut down, or is about to
	ProblemOf(member string) string // what that member reports as wrong, or ""
	LacksRoutes() bool              // the node's NATS server has no routes to the other nodes' servers
	NewestRoute() time.Time         // when the newest route was established; zero if there is none
	ServerID() string               // of the embedded NATS server; empty with external NATS
	CloseRoutesOf(servers []string) // by the IDs of the other NATS servers
	RoutesAddress() string          // route address of the node's NATS server; empty if it has none
}

// Members tracks the cluster's membership as this node sees it, and this node's own status in it.
type Members struct {
	options   Options
	host      Host
	log       *slog.Logger
	life      *lifecycle.Life
	consensus *consensus.Participant

	Roster        *roster
	natsServers   *natsServers
	changes       consensus.Turn // serializes changes
	uncommitted   consensus.Turn // held until Raft returns a change's result, even if the caller has given up
	Joining       atomic.Bool    // this node's join is not complete
	accepted      atomic.Bool    // the join has made this node a member
	Bootstrapping atomic.Pointer[Bootstrap]
	Waiting       atomic.Pointer[string] // why the node is not participating yet
	OtherLeader   atomic.Pointer[string] // leader of another cluster on the same NATS servers, detected during bootstrap
	Removed       atomic.Bool            // this node was a member, and was removed
	Misplaced     atomic.Pointer[string] // why the leader cannot reach this node: wrong address or data directory
	removalMu     sync.Mutex             // guards changes to Removed and removalKnown
	removalKnown  bool                   // the removal is committed; see CompleteRemoval

	// rejectFrom is when requests start to be rejected if Waiting is still set; see
	// [Members.NoClusterErr].
	rejectFrom atomic.Pointer[time.Time]
}

// New returns the membership of a node.
func New(o Options, host Host, log *slog.Logger, life *lifecycle.Life) *Members {
	return &Members{
		options:     o,
		host:        host,
		log:         log,
		life:        life,
		consensus:   o.Consensus,
		Roster:      newRoster(),
		natsServers: newNATSServers(),
		changes:     consensus.NewTurn(),
		uncommitted: consensus.NewTurn(),
	}
}

// Start must be called after Raft has started. On an initial member, bootstrapping continues in the
// background.
func (m *Members) Start() {
	m.consensus.Auth.SetFindOther(m.findOther)
	m.consensus.Auth.SetIsRunning(m.isRunning)
	m.Joining.Store(m.consensus.Joining)
	if m.ClusterID() != "" {
		m.recordServed(m.options.Places)
	} else {
		m.recordServed(nil) // or the directory would pass for one of release 0.19
	}
	if m.consensus.Bootstrapping {
		m.Bootstrapping.Store(&Bootstrap{Peers: slices.Sorted(maps.Keys(m.options.Peers))})
		m.natsServers.startListening()
		listening := "bootstrapping the cluster"
		m.Waiting.Store(&listening)
		m.life.Spawn("bootstrap", m.bootstrap)
	}
	if len(m.servers()) <= 1 && !m.mayBeOnWrongHost() { // there is nothing to check
		m.consensus.EndCheck()
	}
	m.Roster.Set(m.membership())
}

// Run starts the goroutines that follow the membership until the node closes.
func (m *Members) Run() {
	m.life.Spawn("removal", m.watchRemoval)
	m.life.Spawn("members", m.followMembers)
	if m.consensus.Port != nil {
		m.life.Spawn("meet", m.meetMembers)
		m.life.Spawn("addresses", m.maintainAddresses)
		m.life.Spawn("names", m.resolveMembers)
		m.life.Spawn("routes", m.followRoutes)
		m.life.Spawn("NATS servers", m.followNATSServers)
	}
}

// IsMember reports whether the node still takes part in its cluster.
func (m *Members) IsMember() bool { return !m.Removed.Load() && m.life.Err() == nil }

// IDs returns the IDs of the members.
func (m *Members) IDs() (ids []string) {
	for _, s := range m.servers() {
		ids = append(ids, string(s.ID))
	}
	return ids
}

func (m *Members) servers() []raft.Server { return m.consensus.Servers() }

func (m *Members) otherServers() []raft.Server {
	return slices.DeleteFunc(m.servers(), func(s raft.Server) bool { return s.ID == m.self() })
}

func (m *Members) configuration() []raft.Server { return m.consensus.Configuration() }

func (m *Members) self() raft.ServerID { return raft.ServerID(m.options.ID) }
