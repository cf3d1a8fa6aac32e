package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/logging"
	"github.com/watchcast/watchcast/nats/service"
	"github.com/watchcast/watchcast/node/internal/backups"
	"github.com/watchcast/watchcast/node/internal/broker"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/datadir"
	"github.com/watchcast/watchcast/node/internal/httpapi"
	"github.com/watchcast/watchcast/node/internal/lifecycle"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/publishing"
	"github.com/watchcast/watchcast/node/internal/raftstore"
	"github.com/watchcast/watchcast/node/internal/transport"
	"github.com/watchcast/watchcast/node/internal/writelog"
)

// Node is a running node. Any goroutine may call its methods.
type Node struct {
	config Config
	log    *slog.Logger

	dir         *datadir.Dir // nil if the node keeps its data in memory
	ring        *fanout.Ring
	registry    *fanout.Registry
	machine     *fsm.FSM
	quota       *fsm.Quota
	broker      *broker.Broker
	consensus   *consensus.Participant
	web         *httpapi.Server // nil if HTTP is off
	startup     startup
	reads       reads
	restore     restore
	publishing  *publishing.Publishing
	leadership  leadership
	natsClients isolation      // when to send away the clients of the broker
	httpWatches isolation      // when to end watches over HTTP
	stale       atomic.Bool    // the node may lack changes; see noteStale
	upgrading   consensus.Turn // held by who raises the format of the log
	renewals    renewals
	writes      *writelog.Log     // nil without Config.WriteLog
	backups     *backups.Schedule // nil without Config.BackupDir

	members *membership.Members
	life    *lifecycle.Life
}

// Start starts a node. It returns once all components are running: the NATS server accepts clients, and the
// node is participating in its cluster or waiting to bootstrap one with [Config.Peers]. Start does not wait
// for a leader; [Node.WaitReady], reads and writes do.
//
// With [Config.Join] and an empty data directory, Start returns when the node is a member of the cluster. It
// retries for 30 s if no node responds there or there is no leader. The node joins as a non-voter, and is
// promoted automatically once it has caught up. If the node has data of that cluster, Join has no effect.
//
// ctx applies only to startup. The node runs until [Node.Close]. It may also shut down on a failure; see
// [Node.Failed].
//
// The error wraps [ErrConfig], [ErrOpenFiles], [ErrDataDir], [ErrCorrupt], [ErrNewer], [ErrListen],
// [ErrNotAllowed] or [ErrJoin], or the cause of ctx. If the server at NATSURL is unreachable or rejects the
// credentials, it wraps the error of package nats.go, such as ErrNoServers or ErrAuthorization. Before Start
// returns an error it stops all components. If the node is already the leader, that takes as long as
// [Node.Close].
func Start(ctx context.Context, c Config) (_ *Node, err error) {
	if ctx == nil {
		return nil, errNoContext
	}
	defer func() { err = configError(err) }()
	if err := c.check(); err != nil {
		return nil, err
	}
	if membership.FoundsAtOnce(ctx) {
		c.tuning.Listen = time.Nanosecond
	}
	c.Logger = logging.Limit(c.Logger)
	n := &Node{
		config:     c,
		log:        c.Logger.With("node", c.ID),
		leadership: leadership{changed: make(chan struct{})},
		life:       lifecycle.New(),
		reads:      reads{pace: service.NewPace()},
		upgrading:  consensus.NewTurn(),
	}
	n.members = membership.New(membership.Options{
		ID:              c.ID,
		Raft:            c.Raft,
		DataDir:         c.DataDir,
		Peers:           c.Peers,
		Join:            c.Join,
		AutoJoin:        c.AutoJoin,
		JoinClient:      n.joinClient,
		Nonvoter:        c.Nonvoter,
		ElectionTimeout: c.ElectionTimeout,
		ListenFirst:     c.listenTime(),
		Headroom:        valueHeadroom,
		ChangeTimeout:   c.tuning.ChangeTimeout,
	}, membersNode{n}, n.log, n.life)
	n.warnSecretFiles()
	n.startup.at(func() string { return "opening its data directory" })
	defer func() {
		if err != nil {
			err = errors.Join(err, n.life.Close(n.limitClose)) // the node may lead already, so close it in order
		}
	}()
	for _, start := range []func() error{n.secure, n.openData, n.openWriteLog, n.startWeb, n.openStores, n.checkFromBackup, n.startFanout, func() error { return n.startBroker(ctx) }, func() error { return n.startConsensus(ctx) }, n.serveWeb,
		func() error { return n.members.Join(ctx) }} {
		if err := context.Cause(ctx); err != nil {
			return nil, fmt.Errorf("node: start: %w", err)
		}
		if err := start(); err != nil {
			return nil, err
		}
	}
	return n, nil
}

func (n *Node) openData() error {
	if n.config.InMemory {
		n.publishing = n.newPublishing("")
		n.members.Identity = datadir.NewIdentityFile(datadir.Identity{Node: n.config.ID, Directory: uuid.NewString()})
		return nil
	}
	dir, err := datadir.Open(n.config.DataDir)
	if err != nil {
		return err
	}
	n.dir = dir
	n.life.OnClose("data directory", dir.Close)
	if n.members.Identity, err = datadir.OpenIdentityFile(dir.Identity(), n.config.ID); err != nil {
		return err
	}
	n.life.OnClose("identity", n.members.Identity.DropUnused)
	n.publishing = n.newPublishing(dir.Published())
	n.life.OnClose("record", n.publishing.Record.Sync)
	n.life.Spawn("recorder", n.publishing.Record.Run)
	return nil
}

func (n *Node) newPublishing(record string) *publishing.Publishing {
	return publishing.New(publishing.Options{Node: n.config.ID, Subjects: n.config.Subjects, Record: record, Logger: n.log})
}

func (n *Node) openStores() (err error) {
	if err := n.dir.CheckBegun(n.members.Identity); err != nil {
		return err
	}
	store, err := raftstore.Open(n.dir, consensus.RaftLogger(n.config.Logger), func(err error) { n.life.Fail(n.dir.WriteFailed(err)) })
	if err != nil {
		return err
	}
	c := &n.config
	n.consensus = consensus.New(store, consensus.Options{
		ID:              c.ID,
		Listen:          c.Raft,
		Advertise:       c.raftAdvertise(),
		Elsewhere:       c.raftElsewhere(),
		Peers:           c.Peers,
		TLS:             c.raftTLS,
		Join:            c.joinsOnly() || len(c.AutoJoin) > 0 && n.dir.Joining(),
		Wait:            len(c.Peers) > 1 || len(c.AutoJoin) > 0 || c.listenTime() > 0,
		Strangers:       c.shares.raft,
		ElectionTimeout: c.ElectionTimeout,
		MaxLogBytes:     c.MaxLogBytes,
		ReplacePeriod:   c.tuning.ReplacePeriod,
		SnapshotStall:   c.tuning.SnapshotStall,
		KeepDeadLeader:  c.tuning.KeepDeadLeader,
		RouteTo:         n.routeTo,
		Auth:            n.newPeerAuth(),
		Logger:          c.Logger,
	})
	n.life.OnClose("raft", n.consensus.Stop)
	n.members.Dir, n.members.Consensus, n.members.Peers = n.dir, n.consensus, transport.NewClient(n.consensus.TLS)
	n.members.Peers.Secrets = c.peerSecrets
	// raftstore cannot tell a damaged end of the log from an entry that a crash has cut short, and
	// drops both. On a single node the record proves damage: no other node can have published more
	// than this log had.
	known, _ := n.publishing.Record.Get()
	if last := n.consensus.Store.Last; n.config.Raft == "" && known.Revision > last {
		return fmt.Errorf("%w: the Raft log in %s ends at %d, but changes up to %d were published; delete %s to continue without them, or start with a new directory and restore a backup (watchcast restore)",
			ErrCorrupt, n.dir.Raft(), last, known.Revision, n.dir.Published())
	}
	return nil
}

func (n *Node) startFanout() (err error) {
	if n.ring, err = fanout.NewRing(n.config.Ring); err != nil {
		return badOption(err)
	}
	watchers := n.config.Watchers
	watchers.Snapshot = func(f fanout.Filter) (fanout.Snapshot, error) {
		if err := n.recovering(); err != nil {
			return fanout.Snapshot{}, err
		}
		return n.machine.State(f)
	}
	if n.registry, err = fanout.NewRegistry(watchers); err != nil {
		return badOption(err)
	}
	// The leader may have published more than this node has stored. These changes are new to the
	// watchers of this node.
	known, _ := n.publishing.Record.Get()
	history := min(known.Revision, n.consensus.Store.Last)
	options := fanout.DispatcherOptions{After: history, ProgressInterval: n.config.ProgressInterval, Logger: logging.Unlimited(n.log)}
	if n.config.DetailedMetrics {
		dispatch := newDispatchMetrics(n.config.ID)
		options.Observe = dispatch.observe
		n.startup.metrics = append(n.startup.metrics, dispatch)
	}
	dispatcher, err := fanout.NewDispatcher(n.ring, n.registry, options)
	if err != nil {
		return badOption(err)
	}
	n.machine = fsm.New(fsm.Options{Ring: n.ring, Logger: logging.Unlimited(n.log)})
	n.quota = fsm.NewQuota(n.machine, n.config.MaxDataBytes)
	// Run returns an error only when it was stopped.
	n.life.Spawn("dispatcher", func(ctx context.Context) { dispatcher.Run(ctx) })
	return nil
}

func (n *Node) startBroker(ctx context.Context) (err error) {
	o := n.config.brokerOptions(n.log, n.life.Fail)
	all := slices.AppendSeq(slices.Clone(o.Embedded.JoinRoutes), maps.Values(n.dir.Routes()))
	slices.Sort(all)
	o.Embedded.JoinRoutes = slices.Compact(all)
	if n.broker, err = broker.Start(ctx, o); err != nil {
		return err
	}
	n.life.OnClose("broker", func() error { n.broker.Close(); return nil })
	return nil
}

func (n *Node) startConsensus(ctx context.Context) error {
	n.members.Identity.Use()
	n.startup.at(n.consensus.Store.Progress)
	if err := n.consensus.Start(ctx, n.dir, n.machine, consensusNode{n}); err != nil {
		if ctx.Err() != nil { // the end of ctx is the cause
			err = fmt.Errorf("node: start: %w", context.Cause(ctx))
		}
		return err
	}
	n.consensus.Auth.SetMembers(n.configuration, func() bool { return n.Leader() != "" })
	n.consensus.Auth.SetFindOther(n.members.FindOther)
	n.life.OnClose("raft", n.consensus.Shutdown)
	n.members.Start()
	n.startPeers()
	if err := n.publishing.Start(n.broker, publishingCluster{n}); err != nil {
		return err
	}
	n.life.OnClose("publishing", func() error { n.publishing.Close(); return nil })
	n.members.Run()
	n.life.Spawn("failure", n.obeyFailure)
	n.life.Spawn("compaction", n.consensus.RunCompaction)
	n.life.Spawn("fail-over", n.consensus.ReplaceDeadLeaders)
	if n.config.ClusterSecretFile != "" {
		n.life.Spawn("secrets", n.followSecrets)
	}
	n.reads.readGate = newReadGate(n.proveLeadership)
	n.life.Spawn("reads", n.reads.run)
	n.reads.elsewhere = newReadGate(n.catchUpWithLeader)
	n.life.Spawn("reads elsewhere", n.reads.elsewhere.run)
	n.life.Spawn("isolation", n.sendClientsAway)
	n.startRecovery()
	n.startBackups()
	if err := n.startReplica(); err != nil {
		return err
	}
	n.life.OnClose("transfer", n.transferLeadership)
	n.life.Spawn("leadership", n.followLeadership)
	n.life.OnClose("writes", func() error { n.life.AwaitCalls(); return nil })
	return nil
}

// Close stops the node. It completes the writes in flight, publishes all committed changes, transfers
// leadership, writes the record of published events, and stops all goroutines.
//
// Close takes a few seconds at most, and somewhat more than ten if the other nodes respond but cannot store
// anything. If a write is in flight and the other nodes are down or cannot store it, Close takes up to
// [Config.ElectionTimeout] more, because the node notices only then that it has lost leadership. Close also
// waits while this node's own disk hangs, and while the state machine has a backlog.
//
// Close may be called more than once, and on a nil Node, which [Start] returns with an error.
func (n *Node) Close() error {
	if n == nil {
		return nil
	}
	return n.life.Close(n.limitClose)
}

// WaitReady waits until the node can serve: it is the leader or knows who is. The error is the cause of ctx,
// [ErrClosed], [ErrRemoved], or the error of [Node.Err].
func (n *Node) WaitReady(ctx context.Context) error {
	_, err := n.lead(ctx)
	if errors.Is(err, ErrNotLeader) {
		return nil
	}
	return err
}

// Watch registers an in-process watcher for all keys that match pattern; see [fanout.Registry.Watch]. It
// works on every node, leader or not. With [fanout.WithInitial] on a node that has just started, it waits
// until the node has replayed its log; without a leader it fails with [ErrBehind] after a few seconds. After
// [Node.Close] it fails with [ErrClosed].
//
// Do not modify the events or their values: watchers share them with each other and with the store of the
// node.
func (n *Node) Watch(ctx context.Context, pattern string, opts ...fanout.WatchOption) (*fanout.Watcher, error) {
	return n.watch(ctx, func() (*fanout.Watcher, error) { return n.registry.Watch(ctx, pattern, opts...) })
}

// WatchKey registers an in-process watcher for one key; see [Node.Watch] and
// [fanout.Registry.WatchKey].
func (n *Node) WatchKey(ctx context.Context, key string, opts ...fanout.WatchOption) (*fanout.Watcher, error) {
	return n.watch(ctx, func() (*fanout.Watcher, error) { return n.registry.WatchKey(ctx, key, opts...) })
}

// Mirror implements [fanout.Source]. The mirror follows the state of this node. It does not notice if the
// node is partitioned, whereas a mirror from [Node.Client] does.
func (n *Node) Mirror(ctx context.Context, pattern string) (*fanout.Mirror, error) {
	return fanout.MirrorOf(ctx, n.Watch, pattern)
}

// ID returns the node's ID.
func (n *Node) ID() string { return n.config.ID }

// Leader returns the ID of the leader that this node knows, or "".
func (n *Node) Leader() string {
	return n.consensus.Leader()
}

// Revision returns the revision of the last command that this node has applied. That includes commands that
// were rejected, such as a write whose condition was not met.
func (n *Node) Revision() uint64 { return n.machine.Revision() }

// NATSURL returns the URL for NATS clients, without credentials.
func (n *Node) NATSURL() string { return n.broker.URL() }

// RoutesAddr returns the address on which the embedded NATS server accepts routes, or "".
func (n *Node) RoutesAddr() string { return n.broker.RoutesAddr() }

// HTTPURL returns the URL of the node's HTTP server, or "" if HTTP is off.
func (n *Node) HTTPURL() string {
	if n.web == nil {
		return ""
	}
	return n.web.URL()
}
