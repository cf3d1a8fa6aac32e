package membership

import (
	"context"
	"iter"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
)

// Member is a node of the cluster.
type Member struct {
	ID     string `json:"id"`
	Raft   string `json:"raft"`   // advertised Raft address; empty if it has none
	Voter  bool   `json:"voter"`  // a non-voter holds all data, but does not count toward a quorum
	Leader bool   `json:"leader"` // according to the responding node
	// Contact is set only by the leader, for each other node that has responded.
	Contact *Contact `json:"contact,omitempty"`
	// Problem is what the member reports as wrong. It is also set only by the leader.
	Problem string `json:"problem,omitempty"`
}

// Contact describes a member's latest response to the leader's heartbeats.
type Contact struct {
	AgoMS     int64  `json:"ago_ms"`     // milliseconds since the response
	LastIndex uint64 `json:"last_index"` // last index of the member's log at that time
}

// Membership is one node's view of the cluster's members and its leader.
type Membership struct {
	Leader  string   `json:"leader"` // node ID; empty if there is no leader
	Term    uint64   `json:"term"`   // Raft term
	Members []Member `json:"members"`
	Format  int      `json:"format"` // log format; see [fsm.LatestFormat]
}

func (m Membership) equal(other Membership) bool {
	return m.Leader == other.Leader && m.Term == other.Term && m.Format == other.Format && slices.Equal(m.Members, other.Members)
}

// Members returns the members sorted by ID; see node.Node.Members. On the leader, they include
// their Contact and Problem.
func (m *Members) Members() []Member {
	members := m.membership().Members
	term := m.consensus.CurrentTerm()
	if m.consensus.State() != raft.Leader {
		return members
	}
	for i := range members {
		member := &members[i]
		member.Problem = m.host.ProblemOf(member.ID)
		if k, ok := m.consensus.Heartbeats.Of(raft.ServerID(member.ID), term); ok && member.ID != m.options.ID {
			member.Contact = &Contact{AgoMS: time.Since(k.Heard).Milliseconds(), LastIndex: k.LastIndex}
		}
	}
	return members
}

// Member returns the member with this ID.
func (m *Members) Member(id string) (raft.Server, bool) {
	servers := m.servers()
	i := slices.IndexFunc(servers, func(s raft.Server) bool { return string(s.ID) == id })
	if i < 0 {
		return raft.Server{}, false
	}
	return servers[i], true
}

// IsVoter reports whether the member with this ID is a voter.
func (m *Members) IsVoter(id string) bool {
	s, ok := m.Member(id)
	return ok && s.Suffrage == raft.Voter
}

// AddressOf returns the address of a member in Raft's configuration.
func (m *Members) AddressOf(id string) raft.ServerAddress {
	for _, s := range m.configuration() {
		if string(s.ID) == id {
			return s.Address
		}
	}
	return ""
}

// membership returns the current membership, without contacts.
func (m *Members) membership() Membership {
	current := Membership{Leader: m.consensus.Leader(), Term: m.consensus.CurrentTerm(), Format: m.options.Machine.Format()}
	current.Members = membersOf(m.servers(), current.Leader)
	return current
}

func membersOf(servers []raft.Server, leader string) []Member {
	members := make([]Member, 0, len(servers))
	for _, s := range servers {
		address := string(s.Address)
		if address == string(s.ID) { // a node without a Raft port uses its ID as its address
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

// WatchMembers yields the current membership and then each change; see node.Node.WatchMembers.
func (m *Members) WatchMembers(ctx context.Context) iter.Seq[Membership] {
	if ctx == nil {
		ctx = context.Background()
	}
	return func(yield func(Membership) bool) {
		for {
			current, changed := m.Roster.Get()
			if ctx.Err() != nil || m.life.Closing() || !yield(current) {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
				return
			case <-m.life.Context().Done():
				return
			}
		}
	}
}

// rosterPeriod bounds the delay of changes that Raft does not signal: members that arrive with an
// installed snapshot, and the end of a term without a new leader.
const rosterPeriod = time.Second

// followMembers keeps the roster current. Raft and the state machine only signal that something
// changed, because they must not block on a reader.
func (m *Members) followMembers(ctx context.Context) {
	warned, exposed := false, m.options.LoneBootstrap != ""
	for {
		if exposed && len(m.servers()) > 1 { // it got these flags after the cluster had grown, or grew in 0.19
			exposed = false
			m.log.Warn("with these flags, this node would bootstrap a second cluster if it lost its disk; " + m.options.LoneBootstrap)
		}
		if !warned && m.host.LacksRoutes() {
			warned = true
			m.warnUnrouted()
		}
		m.Roster.Set(m.membership())
		m.consensus.Heartbeats.Retain(func(id raft.ServerID) bool { _, ok := m.Member(string(id)); return ok })
		m.options.Publishing.MembersChanged()
		m.NoteRemoval()
		select {
		case <-m.consensus.MembersChanged:
		case <-time.After(timing.UntilTick(rosterPeriod)):
		case <-ctx.Done():
			return
		}
	}
}

// warnUnrouted logs the consequences of a NATS server without routes to the other nodes' servers.
// That setup is allowed, because all clients may use the leader's server or watch in-process.
func (m *Members) warnUnrouted() {
	m.log.Warn("this node's NATS server is not connected to the other nodes' servers: while another node is the leader, its subscribers receive no changes and its clients cannot write; set --routes, --join-routes and the same --cluster-secret on every node")
}

// roster holds the current membership and notifies waiters when it changes.
type roster struct {
	mu      sync.Mutex
	now     Membership
	changed chan struct{} // closed and replaced when it changes
}

func newRoster() *roster { return &roster{changed: make(chan struct{})} }

// Get returns the current membership, and a channel that is closed when it changes.
func (r *roster) Get() (Membership, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.now, r.changed
}

// Set replaces the membership, if it differs.
func (r *roster) Set(m Membership) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.now.equal(m) {
		return
	}
	r.now = m
	close(r.changed)
	r.changed = make(chan struct{})
}
