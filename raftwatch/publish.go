package raftwatch

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
	"github.com/nats-io/nats.go"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/nats/protocol"
	"github.com/watchcast/watchcast/nats/publisher"
)

// PublishOptions configures [Machine.Publish]. Cluster and Node are required.
type PublishOptions struct {
	// Cluster is the name of the cluster, the same on all its nodes. With it a node notices other
	// clusters that use the same subjects by mistake.
	Cluster string
	// Node is the LocalID of this node's [raft.Config].
	Node raft.ServerID
	// Subjects are the first tokens of the subjects, the same on all nodes. Default "watch" and
	// "kv".
	Subjects protocol.Subjects
	// Conn holds options for the connections, such as credentials and TLS. They are from github.com/nats-io/nats.go.
	Conn []nats.Option
	// PublisherURL and PublisherConn configure the connection that publishes events, if it differs
	// from the other one. They replace the URL and Conn. If PublisherURL is empty, only the options
	// differ.
	//
	// Give this connection its own user, and allow no other user to publish on watch.> and
	// _watch.>; docs/protocol.md has the permissions. If both connections have the same user, any
	// client that may send requests can make the node forge an event: it uses the subject of that
	// event as the reply subject.
	PublisherURL  string
	PublisherConn []nats.Option
}

func (o *PublishOptions) check(ctx context.Context, r *raft.Raft, url string) error {
	switch {
	case ctx == nil:
		return fmt.Errorf("%w: the context is nil", fanout.ErrBadOption)
	case r == nil:
		return fmt.Errorf("%w: Publish needs the Raft that raft.NewRaft returned; it is nil", fanout.ErrBadOption)
	case o.Cluster == "":
		return fmt.Errorf("%w: PublishOptions.Cluster is empty; set the same name on all nodes", fanout.ErrBadOption)
	case o.Node == "":
		return fmt.Errorf("%w: PublishOptions.Node is empty; use the LocalID of the raft.Config", fanout.ErrBadOption)
	}
	if err := checkURL("the NATS URL", url); err != nil {
		return err
	}
	if o.PublisherURL != "" {
		if err := checkURL("PublishOptions.PublisherURL", o.PublisherURL); err != nil {
			return err
		}
	}
	return o.Subjects.Check()
}

// Publish publishes the changes on watch.<key> while this node is the leader. With Options.State it also
// serves requests on kv.get, kv.list and kv.since. Call it on every node, for as long as Raft runs. Nodes
// that are not the leader keep track of how far the leader has published, and continue from there when they
// become leader.
//
// url lists one or more NATS servers, separated by commas. They may be unavailable at any time, even at the
// start.
//
// Publish blocks until ctx ends and returns the cause of ctx. If this node is the leader at that time, it
// first publishes what has been committed, which takes at most [DrainTime], so end ctx and wait for Publish
// before you shut down Raft.
//
// Publish returns earlier if an option is wrong ([fanout.ErrBadOption]), if the first connection fails, for
// example because the login is rejected, if a connection is closed permanently ([nats.ErrConnectionClosed])
// and if Raft is shut down ([raft.ErrRaftShutdown]). It may then be called again. Options.Logger also
// receives these errors.
func (m *Machine) Publish(ctx context.Context, r *raft.Raft, url string, o PublishOptions) error {
	err := m.publish(ctx, r, url, o)
	if ctx == nil || ctx.Err() == nil {
		m.logger.Error("changes are not published over NATS", "error", err)
	}
	return err
}

func (m *Machine) publish(ctx context.Context, r *raft.Raft, url string, o PublishOptions) error {
	if err := o.check(ctx, r, url); err != nil {
		return err
	}
	if err := m.checkFSM(); err != nil {
		return err
	}
	if !m.publishing.CompareAndSwap(false, true) {
		return fmt.Errorf("%w: Publish is already running; call it once on each node", fanout.ErrBadOption)
	}
	defer m.publishing.Store(false)
	p := &publishing{
		machine: m, raft: r, o: o, logger: m.logger,
		received: publisher.NewBeaconTracker(string(o.Node), false),
		acks:     publisher.NewAckTracker(string(o.Node)),
	}
	if err := p.connect(url); err != nil {
		return err
	}
	defer p.disconnect()
	return p.follow(ctx)
}

// DrainTime is the maximum time for which Publish, after the end of its context, still publishes
// what has been committed.
const DrainTime = publisher.AckPatience + time.Second

// publishing is the state of one call of Publish.
type publishing struct {
	machine *Machine
	raft    *raft.Raft
	o       PublishOptions
	logger  *slog.Logger

	service   *nats.Conn // answers requests and receives beacons
	publisher *nats.Conn // publishes events, beacons and acknowledgements

	received *publisher.BeaconTracker // which of the leader's events this node has received
	acks     *publisher.AckTracker    // which events the other nodes have received
	current  atomic.Pointer[publisher.Publisher]
}

// follow starts a term whenever this node becomes leader, until ctx ends.
func (p *publishing) follow(ctx context.Context) error {
	// An observer, because the application may use Raft's LeaderCh itself.
	changed := make(chan raft.Observation, 1)
	observer := raft.NewObserver(changed, false, p.filterObservation)
	p.raft.RegisterObserver(observer)
	defer p.raft.DeregisterObserver(observer)
	closed := [2]chan nats.Status{p.service.StatusChanged(nats.CLOSED), p.publisher.StatusChanged(nats.CLOSED)}
	ended := make(chan error, 1)
	var current *term
	defer func() { current.end() }()
	for {
		number, leads := p.leads()
		if current != nil && (!leads || current.number != number) {
			current.end()
			current = nil
		}
		if current == nil && leads {
			current = p.lead(ctx, number, ended)
		}
		if p.raft.State() == raft.Shutdown {
			return fmt.Errorf("raftwatch: publishing has stopped: %w", raft.ErrRaftShutdown)
		}
		select {
		case <-changed:
		case err := <-ended:
			return err
		case <-closed[0]:
			return closedForGood(p.service)
		case <-closed[1]:
			return closedForGood(p.publisher)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// leads returns the current term, and whether this node leads in it.
func (p *publishing) leads() (term uint64, leads bool) {
	term = p.raft.CurrentTerm()
	leads = p.raft.State() == raft.Leader
	return term, leads && p.raft.CurrentTerm() == term
}

// filterObservation selects changes of the node's Raft state. Raft calls it, so it must not block.
func (p *publishing) filterObservation(o *raft.Observation) bool {
	switch what := o.Data.(type) {
	case raft.RaftState:
		return true
	case raft.FailedHeartbeatObservation:
		p.acks.NodeStopped(string(what.PeerID)) // it counts again as soon as it acknowledges a beacon
	}
	return false
}

func closedForGood(conn *nats.Conn) error {
	return fmt.Errorf("raftwatch: publishing has stopped: %w", errors.Join(nats.ErrConnectionClosed, conn.LastError()))
}
