package node

import (
	"context"
	"iter"
	"net"
	"time"

	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/node/internal/membership"
	"github.com/watchcast/watchcast/node/internal/transport"
)

// AddNonvoter adds the node at a Raft address to the cluster as a non-voter. It receives all data, but does
// not count toward a quorum. The node must be running and have this ID. It must be new, or have data of this
// cluster.
//
// Membership changes work only on the leader, and otherwise fail with [ErrNotLeader]. They block until a
// quorum has stored the change, or ctx ends. Any goroutine may call them; they run one at a time. If a node
// already has the requested role, they succeed without a change. After [ErrUnknownOutcome] the change may
// have been made; after any other error it was not. See [ErrBadMember] and the errors that follow it.
func (n *Node) AddNonvoter(ctx context.Context, id, address string) error {
	return n.members.AddNonvoter(ctx, id, address)
}

// AddVoter adds a non-voter, waits until it has caught up, and promotes it. It does not add a voter directly,
// because an empty node would raise the quorum without helping to reach it. If ctx ends before the promotion,
// the node stays a non-voter and the error is [ErrNotCaughtUp].
func (n *Node) AddVoter(ctx context.Context, id, address string) error {
	return n.members.AddVoter(ctx, id, address)
}

// Promote makes a non-voter a voter. The node must have responded within an election timeout, and be at most
// 1,024 log entries behind; otherwise the error is [ErrNotCaughtUp].
func (n *Node) Promote(ctx context.Context, id string) error { return n.members.Promote(ctx, id) }

// Demote makes a voter a non-voter. The leader transfers leadership first. The error is [ErrLastVoter] if
// there is no other voter, and [ErrNoQuorum] if too few of the others respond.
func (n *Node) Demote(ctx context.Context, id string) error { return n.members.Demote(ctx, id) }

// Remove removes a node from the cluster, whether it is running or permanently lost. A removed node that is
// running fails with [ErrRemoved]. Otherwise Remove works like [Node.Demote].
func (n *Node) Remove(ctx context.Context, id string) error { return n.members.Remove(ctx, id) }

// Transfer transfers leadership to the voter with this ID, or to any other voter if id is empty. It returns
// once the new leader is elected, which takes milliseconds; requests in flight wait for that. The error is
// [ErrUnreachable] if the voter does not respond, and [ErrNoTransfer] if it does not catch up within 2 s or
// its NATS server has no route to the leader's.
func (n *Node) Transfer(ctx context.Context, id string) error { return n.members.Transfer(ctx, id) }

// Leave removes this node from its cluster. It works on every node: the leader transfers leadership first,
// and the others ask the leader. Afterwards the node keeps running, but serves only stale reads; call
// [Node.Close]. If the node has already left, Leave returns nil.
func (n *Node) Leave(ctx context.Context) error { return n.members.Leave(ctx) }

// Members returns the members of the cluster, sorted by ID, from this node's Raft log. It may include a
// change that is not committed yet. While a node is joining, the list may be empty. Members works on every
// node and does not block.
func (n *Node) Members() []Member { return membersOf(n.members.Members()) }

// WatchMembers returns a sequence with the members and the leader. It yields the current membership
// immediately, and the newest one after each change. A slow consumer skips values that have since been
// replaced. The sequence runs in the caller's goroutine, and ends when ctx ends or the node closes. The
// slices are shared, so the caller must not modify them.
//
// It works on every node. A partitioned node keeps the last membership that it knew.
func (n *Node) WatchMembers(ctx context.Context) iter.Seq[Membership] {
	return func(yield func(Membership) bool) {
		for m := range n.members.WatchMembers(ctx) {
			if !yield(Membership{Leader: m.Leader, Term: m.Term, Members: membersOf(m.Members), Format: m.Format}) {
				return
			}
		}
	}
}

// Member is a node of the cluster.
type Member struct {
	ID     string `json:"id"`
	Raft   string `json:"raft"`   // address at which the other nodes reach its Raft; empty if they cannot
	Voter  bool   `json:"voter"`  // a non-voter has all data, but does not count toward a quorum
	Leader bool   `json:"leader"` // according to the node that was asked
	// Contact is set only by the leader, for the other nodes, once they have responded.
	Contact *Contact `json:"contact,omitempty"`
}

// Contact describes a member's last response to the leader's heartbeats.
type Contact struct {
	AgoMS     int64  `json:"ago_ms"`     // milliseconds since the response
	LastIndex uint64 `json:"last_index"` // last index of the member's log at that time
}

// Membership is the members of the cluster and its leader, as one node knows them.
type Membership struct {
	Leader  string   `json:"leader"` // ID of the leader; empty if there is none
	Term    uint64   `json:"term"`   // Raft term
	Members []Member `json:"members"`
	Format  int      `json:"format"` // log format; see [fsm.LatestFormat]
}

func membersOf(all []membership.Member) []Member {
	members := make([]Member, len(all))
	for i, m := range all {
		members[i] = Member{ID: m.ID, Raft: m.Raft, Voter: m.Voter, Leader: m.Leader, Contact: (*Contact)(m.Contact)}
	}
	return members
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

// routeTo reports whether the broker has a route to that of another node, or needs none. Without one the clients of this
// node get no answers while the other one leads.
func (n *Node) routeTo(id string) bool {
	routes := n.broker.Routes()
	return routes == nil || n.unrouted() || routes[id] != 0
}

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
