package consensus

import (
	"errors"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

var errResigned = errors.New("this node has resigned as the leader")

// resignation is the last term in which this node has resigned, or 0.
type resignation struct{ term atomic.Uint64 }

func (r *resignation) covers(term uint64) bool { return term != 0 && term <= r.term.Load() }

// Resign ends this node's leadership in term without the help of its disk or of Raft's main loop,
// which may be waiting for that disk. The node sends nothing more in that term, so to the followers
// it has failed, and they elect another leader. Raft itself steps down when its lease expires, or
// when the disk responds again if that is later.
func (p *Participant) Resign(term uint64) { p.resigned.term.Store(term) }

// StoredBy reports whether a follower has stored this leader's entries up to index. An entry that
// the leader must store before it sends it, such as a membership change, is not expected of it.
func (p *Participant) StoredBy(follower string, term, index uint64) bool {
	return p.LeadsIn(term) && p.Heartbeats.storedBy(raft.ServerID(follower), term) >= min(index, p.Raft.LastIndex())
}
