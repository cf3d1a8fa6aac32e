package consensus

import (
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/node/internal/raft/transport"
)

// Witness states that a node was still in a term after some reads had arrived at it. That is all
// that an acknowledged heartbeat would show, so for those reads it can take the heartbeat's place
// in [Participant.ProveLeadership].
type Witness struct {
	Directory string // ID of the node's data directory, to which its vote belongs
	Term      uint64
}

// Witness returns this node's statement for the reads that have arrived so far.
func (p *Participant) Witness() Witness {
	return Witness{p.Auth.Self.Get().Directory, p.Raft.CurrentTerm()}
}

// String returns the form that [ParseWitness] reads.
func (w Witness) String() string { return fmt.Sprintf("%d %s", w.Term, w.Directory) }

// ParseWitness returns the zero Witness, which confirms nothing, if text is malformed.
func ParseWitness(text string) (w Witness) {
	if _, err := fmt.Sscanf(text, "%d %s", &w.Term, &w.Directory); err != nil {
		return Witness{}
	}
	return w
}

// IsConfirmedBy reports whether this node, as the leader in term, and the witness make a quorum, as
// they do among three voters. No later leader can then have been elected before the witness's reads
// arrived, because it would have needed the vote of one of the two.
func (p *Participant) IsConfirmedBy(w Witness, term uint64) bool {
	servers := p.Configuration()
	i := slices.IndexFunc(servers, func(s raft.Server) bool {
		_, directory := transport.CutAddress(s.Address)
		return directory != "" && directory == w.Directory
	})
	return i >= 0 && w.Term == term && p.LeadsIn(term) &&
		Majority(servers, func(id raft.ServerID) bool { return id == p.self() || id == servers[i].ID })
}
