package consensus

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/node/internal/raft/raftstore"
)

const (
	// leaderPace stretches Raft's default heartbeat interval, which is a tenth to a fifth of the
	// heartbeat timeout. Waking up for heartbeats is most of an idle cluster's cost.
	leaderPace = 2

	// electionWrites is how many writes an election is given time for. The candidate and then a
	// voter each store the term, the term of their vote and the candidate, which makes six.
	electionWrites = 8
	// quickRounds is how many terms in a row may fail before the timeout grows, so that a split
	// vote stays cheap.
	quickRounds = 2
	// maxElection limits that growth. It is enough for half a second per sync.
	maxElection = 8 * time.Second
)

// pace sets Raft's timeouts. A follower detects a lost leader after [Options.ElectionTimeout]. From
// the start of a new term until its leader is known, candidates and voters wait longer if they need
// to: as long as an election takes on this node's disk, and twice as long after each failed term,
// because another node's disk may be the slow one.
//
// The stretch ends with its round. A node that still has no leader then retries its pre-votes at
// the usual pace, because they need no disk. If the disk was only briefly slow, the cost is one
// late retry.
type pace struct {
	timeout  time.Duration // Options.ElectionTimeout
	slowDisk atomic.Bool   // the disk has stretched the election in progress

	mu        sync.Mutex // also held for every change of Raft's configuration
	raft      *raft.Raft // nil while Raft starts
	self      raft.ServerID
	electing  bool             // a term has started, and has neither a leader nor timed out
	roundEnd  *time.Timer      // ends electing; nil until the first term
	rounds    int              // terms since the commit index last advanced
	committed uint64           // the commit index at the start of the last term
	writes    [2]time.Duration // the last two writes of a term or vote; one pause does not make a disk slow
	written   time.Time        // when the last one ended
	writing   bool             // another one is in flight, which keeps the round open
}

// start must be called once Raft has been created.
func (p *pace) start(r *raft.Raft, self raft.ServerID) {
	// The filter runs before Raft continues, so a new leader sends its first heartbeats at a
	// leader's pace.
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.LeaderObservation); ok {
			p.update(func() {})
		}
		return false
	}))
	p.mu.Lock()
	p.raft, p.self = r, self
	p.mu.Unlock()
	p.update(func() {})
}

// update calls change, and then sets the timeouts.
func (p *pace) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.raft == nil {
		return
	}
	change()
	_, leader := p.raft.LeaderWithID()
	p.electing = p.electing && leader == ""
	timeout, forDisk := p.timeout, electionWrites*min(p.writes[0], p.writes[1])
	switch {
	case leader == p.self: // on a leader, the timeout only sets the heartbeat interval
		timeout *= leaderPace
	case p.electing:
		doublings := min(max(p.rounds-quickRounds, 0), 8)
		timeout = max(timeout, min(max(forDisk, timeout<<doublings), maxElection))
	}
	if p.roundEnd != nil {
		p.roundEnd.Stop()
	}
	if written := p.written; p.electing && !p.writing {
		// With jitter, because a follower stands for election as soon as its timeout is lowered.
		p.roundEnd = time.AfterFunc(time.Until(written.Add(timing.Between(timeout, timeout*3/2))), func() {
			p.update(func() { p.electing = p.electing && (p.writing || p.written != written) })
		})
	}
	p.slowDisk.Store(p.electing && electionWrites*p.writes[0] > p.timeout)

	before := p.raft.ReloadableConfig().ElectionTimeout
	set := func(d time.Duration) {
		p.reload(func(c *raft.ReloadableConfig) { c.HeartbeatTimeout, c.ElectionTimeout = d, d })
	}
	if timeout > before && p.raft.State() == raft.Candidate {
		set(timeout + 1) // only a decrease makes a candidate restart its timer
	}
	if timeout != before {
		set(timeout)
	}
}

// reconfigure changes Raft's configuration.
func (p *pace) reconfigure(change func(*raft.ReloadableConfig)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reload(change)
}

func (p *pace) reload(change func(*raft.ReloadableConfig)) {
	c := p.raft.ReloadableConfig()
	change(&c)
	if err := p.raft.ReloadConfig(c); err != nil {
		panic(err) // Raft rejects only timeouts below the lease, which is shorter than any that is set here
	}
}

// beginWrite records the start of a write of a term or a vote, and returns the time for
// [pace.wrote].
func (p *pace) beginWrite() time.Time {
	p.update(func() { p.writing = true })
	return time.Now()
}

// wrote records a write of a term or a vote that started at began.
func (p *pace) wrote(began time.Time, newTerm bool) {
	p.update(func() {
		p.writing, p.written, p.writes = false, time.Now(), [2]time.Duration{time.Since(began), p.writes[0]}
		if !newTerm {
			return
		}
		if committed := p.raft.CommitIndex(); committed != p.committed {
			p.committed, p.rounds = committed, 0
		}
		p.electing = true
		p.rounds++
	})
}

// isCurrentTerm reports whether Raft is running, and has already stored term.
func (p *pace) isCurrentTerm(term uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.raft != nil && p.raft.CurrentTerm() == term
}

// justVotedIn reports whether this node has stored term, or its vote in it, within the last
// election timeout.
func (p *pace) justVotedIn(term uint64) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.electing && p.raft.CurrentTerm() == term && time.Since(p.written) < p.timeout
}

// pacedVotes reports the writes of terms and votes to a [pace].
type pacedVotes struct {
	raft.StableStore
	pace *pace
}

// Set implements [raft.StableStore].
func (s pacedVotes) Set(key, value []byte) error {
	defer s.pace.wrote(s.pace.beginWrite(), false)
	return s.StableStore.Set(key, value)
}

// SetUint64 implements [raft.StableStore].
func (s pacedVotes) SetUint64(key []byte, value uint64) error {
	isTerm := string(key) == raftstore.CurrentTerm
	if isTerm && s.pace.isCurrentTerm(value) {
		return nil // a candidate stores it again before it responds to a heartbeat, which could cost the leader its lease
	}
	defer s.pace.wrote(s.pace.beginWrite(), isTerm)
	return s.StableStore.SetUint64(key, value)
}

// DiskSlowsElection reports whether an election is in progress that this node's disk makes longer
// than the election timeout.
func (p *Participant) DiskSlowsElection() bool { return p.pace.slowDisk.Load() }
