package node

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/consensus"
	"github.com/watchcast/watchcast/node/internal/errs"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// consensusNode is the node as package consensus sees it.
type consensusNode struct{ *Node }

// Learn records the id of the cluster. If that fails, the node has failed when Learn returns. That is
// before this node serves as a leader, so it will propose no write.
func (n consensusNode) Learn(cluster string) {
	if err := n.members.Identity.Learn(cluster); err != nil {
		n.life.Fail(n.dir.WriteFailed(fmt.Errorf("record the cluster ID: %w", err)))
		return
	}
	if layer := n.consensus.Layer; layer != nil {
		n.consensus.Auth.DropOtherClusters(layer, cluster)
	}
}

// FailNewer stops the node because of a command that this version cannot read.
func (n consensusNode) FailNewer(cause *fsm.NewerError) { n.life.Fail(n.dir.NewerCommand(cause)) }

const (
	recordPatience = 10 * time.Second // tests may set another value in Config
	recordPoll     = 50 * time.Millisecond
)

// Over returns an error if a snapshot that is being written need not be finished. Raft waits for a
// running snapshot before it ends, and a large one takes long.
func (n consensusNode) Over() error {
	if n.life.Closing() {
		return errs.ErrClosed
	}
	return n.Err()
}

// Recorded waits until the record of published events covers a revision, and syncs it to the disk. It
// gives up after recordPatience, because there may be no leader. It returns an error if the node
// closes, if void is closed because another state has replaced this one, or if the record cannot be
// written. Then the log must be kept, so that a restart loses nothing.
func (n consensusNode) Recorded(revision uint64, void <-chan struct{}) error {
	if n.dir == nil {
		return nil
	}
	patience := time.NewTimer(n.config.tuning.RecordPatience)
	defer patience.Stop()
	tick := time.NewTicker(recordPoll)
	defer tick.Stop()
	for {
		if err := n.Over(); err != nil {
			return err
		}
		if known, _ := n.publishing.Record.Get(); known.Revision >= revision {
			return n.publishing.Record.Sync()
		}
		select {
		case <-tick.C:
		case <-void:
			return consensus.ErrReplaced
		case <-n.life.Context().Done():
		case <-n.life.Failed():
		case <-patience.C:
			return nil
		}
	}
}

// publishingCluster implements [publishing.Cluster].
type publishingCluster struct{ n *Node }

func (c publishingCluster) Cluster() (fsm.Cluster, bool) { return c.n.machine.Cluster() }

func (c publishingCluster) Revision() uint64 { return c.n.machine.Revision() }

func (c publishingCluster) MemberIDs() []string {
	servers := c.n.servers()
	ids := make([]string, len(servers))
	for i, s := range servers {
		ids[i] = string(s.ID)
	}
	return ids
}

func (c publishingCluster) Lives(node string, term uint64) bool {
	_, agreed := c.n.consensus.Heartbeats.Of(raft.ServerID(node), term)
	return agreed && c.n.consensus.Auth.Connected(node)
}

func (c publishingCluster) Foreign(leader string) {
	if c.n.members.Bootstrapping.Load() != nil {
		c.n.members.OtherLeader.Store(&leader)
	}
}

// GivenUp stops the node if its cluster was given up after the loss of a majority, and the lost nodes have come back.
// Both clusters would answer the same clients.
func (c publishingCluster) GivenUp(cluster string) bool {
	if leader := c.n.Leader(); leader != "" && leader != c.n.config.ID && !c.n.publishing.HearsLeader() {
		return false // the first beacon of this node's leader will tell which cluster was there before
	}
	err := c.n.consensus.Auth.LeftFor(cluster)
	if err != nil {
		c.n.life.Fail(err)
	}
	return err != nil
}

// membersNode implements [membership.Host].
type membersNode struct{ *Node }

func (n membersNode) Lead(ctx context.Context) (term uint64, over <-chan struct{}, err error) {
	e, err := n.lead(ctx)
	if err != nil {
		return 0, nil, err
	}
	return e.term, e.over.Done(), nil
}

func (n membersNode) HandOverTime() {
	if e, _ := n.currentTerm(); e != nil {
		e.handOverTime()
	}
}

func (n membersNode) Cluster() (fsm.Cluster, bool) { return n.machine.Cluster() }

func (n membersNode) Format() int { return n.machine.Format() }

func (n membersNode) PublishedCluster() string {
	known, _ := n.publishing.Record.Get()
	return known.Cluster
}

func (n membersNode) MaxPayload() int64 { return n.broker.Service.MaxPayload() }

func (n membersNode) WhyEnded() error { return n.whyEnded() }

func (n membersNode) MembersChanged() { n.publishing.MembersChanged() }

func (n membersNode) Serves() bool { return n.broker.Unready() == "" }

func (n membersNode) Unrouted() bool { return n.unrouted() }

func (n membersNode) NewestRoute() time.Time { return n.broker.NewestRoute() }

// RoutesAddress returns the address in Routes. If that is every address of the machine, it returns the host at
// which the other nodes reach this one.
func (n membersNode) RoutesAddress() string {
	listens := n.broker.RoutesAddr()
	if n.config.tuning.RoutesAdvertise != "" || listens == "" {
		return n.config.tuning.RoutesAdvertise
	}
	_, port, _ := net.SplitHostPort(listens) // Routes may have port 0
	host, _, _ := net.SplitHostPort(n.config.Routes)
	if !transport.Dialable(net.JoinHostPort(host, port)) {
		host, _, _ = net.SplitHostPort(string(n.consensus.Address()))
	}
	return net.JoinHostPort(host, port)
}

// routeTo reports whether the broker has a route to that of another node, or needs none. Without one the clients of this
// node get no answers while the other one leads.
func (n *Node) routeTo(id string) bool {
	routes := n.broker.Routes()
	return routes == nil || n.unrouted() || routes[id] != 0
}
