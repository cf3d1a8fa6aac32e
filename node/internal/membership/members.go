package membership

import (
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"
)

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

// Members returns the members by id, as node.Node.Members describes. On the leader they have contacts.
func (n *Members) Members() []Member {
	members := n.membership().Members
	term := n.Consensus.Raft.CurrentTerm()
	if n.Consensus.Raft.State() != raft.Leader {
		return members
	}
	for i := range members {
		m := &members[i]
		if k, ok := n.Consensus.Heartbeats.Of(raft.ServerID(m.ID), term); ok && m.ID != n.options.ID {
			m.Contact = &Contact{AgoMS: time.Since(k.Heard).Milliseconds(), LastIndex: k.LastIndex}
		}
	}
	return members
}

// Membership is the members of the cluster and its leader, as one node knows them.
type Membership struct {
	Leader  string   `json:"leader"` // node id; empty for none
	Term    uint64   `json:"term"`   // Raft's
	Members []Member `json:"members"`
	Format  int      `json:"format"` // of the log; see [fsm.LatestFormat]
}

func (m Membership) equal(other Membership) bool {
	return m.Leader == other.Leader && m.Term == other.Term && m.Format == other.Format && slices.Equal(m.Members, other.Members)
}

// membership returns the current membership, without contacts.
func (n *Members) membership() Membership {
	m := Membership{Leader: n.Consensus.Leader(), Term: n.Consensus.Raft.CurrentTerm(), Format: n.host.Format()}
	m.Members = membersOf(n.servers(), m.Leader)
	return m
}

func membersOf(servers []raft.Server, leader string) []Member {
	members := make([]Member, 0, len(servers))
	for _, s := range servers {
		address := string(s.Address)
		if address == string(s.ID) { // a node without a Raft port has its id for an address
			address = ""
		}
		members = append(members, Member{
			ID:     string(s.ID),
			Raft:   address,
			Voter:  s.Suffrage == raft.Voter,
			Leader: string(s.ID) == leader,
		})
	}
	slices.SortFunc(members, func(a, b Member) int { return strings.Compare(a.ID, b.ID) })
	return members
}

// Member returns the member with this id.
func (n *Members) Member(id string) (raft.Server, bool) {
	servers := n.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
	if i < 0 {
		return raft.Server{}, false
	}
	return servers[i], true
}
