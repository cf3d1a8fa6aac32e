// Package membership decides which nodes belong to the cluster. It founds a cluster, and lets nodes
// join, be promoted, move to another address, and be removed. It changes Raft's configuration through
// package consensus.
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
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// Options are the settings of [Members].
type Options struct {
	ID              string
	Raft            string // Raft address, as configured
	DataDir         string
	Peers           map[string]string // Raft addresses of the founders, by node id
	Join            string            // HTTP URL of a node of the cluster to join; empty: none
	AutoJoin        []string          // Raft addresses whose hosts resolve to all nodes; see autoJoin
	JoinClient      func() (*http.Client, error)
	Nonvoter        bool // stay a non-voter after the join
	ElectionTimeout time.Duration
	ListenFirst     time.Duration // how long to listen for another cluster at the same brokers before founding one
	Headroom        int           // bytes that a message needs beside its value
	ChangeTimeout   time.Duration // limit for a change of the membership over HTTP
}

// Host is what the membership needs of the node.
type Host interface {
	// Lead waits until this node leads and is ready to serve, as long as ctx allows. It returns the
	// term, and a channel that is closed when the term ends. It fails with [errs.ErrNotLeader]
	// while another node leads.
	Lead(ctx context.Context) (term uint64, over <-chan struct{}, err error)
	// HandOverTime writes the cluster's time to the log, so that the next leader continues from it.
	HandOverTime()
	Cluster() (fsm.Cluster, bool)
	Format() int              // of the cluster's log; see [fsm.LatestFormat]
	PublishedCluster() string // id of the cluster whose events this node has recorded as published; empty: none
	MaxPayload() int64        // maximum payload of the node's broker, in bytes
	WhyEnded() error          // the reason for which Raft has shut down, or is about to
	// MembersChanged is called whenever the members or the leader may have changed.
	MembersChanged()
	Serves() bool           // the node's broker lets it answer requests and publish events
	Unrouted() bool         // the node's broker has no routes to those of the other nodes
	NewestRoute() time.Time // when the newest route to another broker began; zero: there is none
	RoutesAddress() string  // where other brokers reach the node's; empty: they cannot
}

// Members is the membership of the cluster as this node knows it, and this node's own part in it.
type Members struct {
	options   Options
	host      Host
	log       *slog.Logger
	life      *lifecycle.Life
	Dir       *datadir.Dir // nil if the node keeps its data in memory
	Identity  *datadir.IdentityFile
	Consensus *consensus.Participant

	Peers         *transport.Client
	Roster        *roster
	formats       sync.Map       // latest format of the log that a member's program knows, by [raft.ServerID]
	changes       consensus.Turn // held by the change that is under way
	uncommitted   consensus.Turn // held until Raft has answered a change, also if its caller has given up
	Joining       atomic.Bool    // the join of this node is not finished
	accepted      atomic.Bool    // the join has come so far that the node is a member
	Bootstrapping atomic.Pointer[Bootstrap]
	Waiting       atomic.Pointer[string] // why the node does not take part in the cluster yet
	OtherLeader   atomic.Pointer[string] // leader of another cluster at the same brokers, found while this node founds one
	Removed       atomic.Bool            // this node was a member, and was removed
	Misplaced     atomic.Pointer[string] // why the leader does not reach this node: it runs elsewhere, or with other data
	removalMu     sync.Mutex             // held while Removed and removalKnown change
	removalKnown  bool                   // the removal is committed; see Left

	// From this time on requests are refused while Waiting has a reason; see Outside.
	rejectFrom atomic.Pointer[time.Time]
}

// New returns the membership of a node. Set its exported fields before Start.
func New(o Options, host Host, log *slog.Logger, life *lifecycle.Life) *Members {
	return &Members{options: o, host: host, log: log, life: life, Roster: newRoster(), changes: consensus.NewTurn(), uncommitted: consensus.NewTurn()}
}

// Start must be called after Raft has started. If this node is a founder, founding goes on in the
// background.
func (m *Members) Start() {
	m.Joining.Store(m.Consensus.Joining)
	if m.Consensus.Bootstrapping {
		m.Bootstrapping.Store(&Bootstrap{Peers: slices.Sorted(maps.Keys(m.options.Peers))})
		listening := "bootstrapping the cluster"
		m.Waiting.Store(&listening)
		m.life.Spawn("founding", m.bootstrap)
	}
	m.Roster.Set(m.membership())
}

// Run starts the goroutines that follow the membership until the node closes.
func (m *Members) Run() {
	m.life.Spawn("removal", m.watchRemoval)
	m.life.Spawn("members", m.followMembers)
	if m.Consensus.Port != nil {
		m.life.Spawn("addresses", m.maintainAddresses)
		m.life.Spawn("routes", m.followRoutes)
	}
}

func (m *Members) servers() []raft.Server { return m.Consensus.Servers() }

func (m *Members) configuration() []raft.Server { return m.Consensus.Configuration() }

func (m *Members) self() raft.ServerID { return raft.ServerID(m.options.ID) }
