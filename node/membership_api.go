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

// AddNonvoter adds the node at a Raft address to the cluster as a non-voter. It receives all data, but does not count for
// a majority. The node must be running and have this id. It must be new, or have data of this cluster.
//
// All changes of the membership work only on the leader, and otherwise fail with [ErrNotLeader]. They block until a
// majority of the voters has stored the change, or ctx ends. Any goroutine may call them; they are made one after the
// other. If a node has the requested role already, nothing changes, and there is no error. After [ErrUnknownOutcome] the
// change may have been made; after any other error it was not. See [ErrBadMember] and the errors that follow it.
func (n *Node) AddNonvoter(ctx context.Context, id, address string) error {
	return n.members.AddNonvoter(ctx, id, address)
}

// AddVoter adds a non-voter, waits until it has caught up, and promotes it. It does not make it a voter at once, because
// an empty node would count for the majority without helping to reach it. If ctx ends before the promotion, the node
// stays a non-voter and the error is [ErrNotCaughtUp].
func (n *Node) AddVoter(ctx context.Context, id, address string) error {
	return n.members.AddVoter(ctx, id, address)
}

// Promote makes a non-voter a voter. The node must have answered within an election timeout, and lack at most 1,024 log
// entries; otherwise the error is [ErrNotCaughtUp].
func (n *Node) Promote(ctx context.Context, id string) error { return n.members.Promote(ctx, id) }

// Demote makes a voter a non-voter. The leader hands leadership over first. The error is [ErrLastVoter] if there is no
// other voter, and [ErrNoQuorum] if too few of the others answer.
func (n *Node) Demote(ctx context.Context, id string) error { return n.members.Demote(ctx, id) }

// Remove removes a node from the cluster, whether it is running or lost for good. A removed node that is running fails
// with [ErrRemoved]. Otherwise Remove works like [Node.Demote].
func (n *Node) Remove(ctx context.Context, id string) error { return n.members.Remove(ctx, id) }

// Transfer hands leadership over to the voter with this id, or to any other voter if the id is empty. It returns when
// the next leader is elected, which takes milliseconds. Requests under way wait meanwhile. If the voter with this id
// does not answer, the error is [ErrUnreachable]. It is [ErrNoTransfer] if the voter does not have the newest changes
// within 2 s, or if its broker has no route to that of the leader.
func (n *Node) Transfer(ctx context.Context, id string) error { return n.members.Transfer(ctx, id) }

// Leave removes this node from its cluster. It works on every node: the leader hands leadership over first, and the
// others ask the leader. Afterwards the node keeps running, but serves only stale reads; call [Node.Close]. If the
// node has left already, Leave returns nil.
func (n *Node) Leave(ctx context.Context) error { return n.members.Leave(ctx) }

// Members returns the members of the cluster, sorted by id, from this node's Raft log. It may include a
// change that is not committed yet. While a node is joining, the list may be empty. Members works on
// every node and does not block.
func (n *Node) Members() []Member { return membersOf(n.members.Members()) }

// WatchMembers returns a sequence with the members and the leader. It yields the current membership at
// once, and the newest one after each change. A slow consumer skips values that were replaced
// meanwhile. The sequence runs in the caller's goroutine, and ends when ctx ends or the node closes.
// The slices are shared, so the caller must not modify them.
//
// It works on every node. On a node that is disconnected from the cluster, the last known membership
// stays.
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
	Voter  bool   `json:"voter"`  // a non-voter has all data, but does not count for a majority
	Leader bool   `json:"leader"` // according to the node that was asked
	// Contact is set only by the leader, for the other nodes, once they have answered.
	Contact *Contact `json:"contact,omitempty"`
}

// Contact is the last answer of a member to the leader's heartbeats.
type Contact struct {
	AgoMS     int64  `json:"ago_ms"`     // milliseconds since the answer
	LastIndex uint64 `json:"last_index"` // last index of the member's log at that time
}

// Membership is the members of the cluster and its leader, as one node knows them.
type Membership struct {
	Leader  string   `json:"leader"` // id of the leader; empty: none
	Term    uint64   `json:"term"`   // Raft's
	Members []Member `json:"members"`
	Format  int      `json:"format"` // of the log; see [fsm.Format]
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
