package follow

import (
	"context"
	"fmt"
	"time"

	"github.com/watchcast/watchcast/internal/wire/protocol"
)

const (
	// confirmTimeout limits a proof that the node is current.
	confirmTimeout = 2 * time.Second
	// ProofLifetime is how long after such a proof the node may send changes. It bounds the time for
	// which a partitioned node replays a value that has been purged.
	ProofLifetime = time.Second
)

// proof shows that the state includes every write that was acknowledged before it began. All requests of
// a server share the latest one, so a fleet that waits in a queue needs one proof per lifetime.
type proof struct {
	began, ended time.Time
	accepted     uint64 // the requests before it began; a coarse clock could not tell them from the next ones
}

// prove makes a new proof.
func (s *Server) prove() error {
	ctx, cancel := context.WithTimeout(s.running, confirmTimeout)
	defer cancel()
	s.proofMu.Lock() // so that both increase together
	began, accepted := time.Now(), s.accepted.Load()
	s.proofMu.Unlock()
	if err := s.Store.Linearize(ctx); err != nil {
		why := err.Error()
		if ctx.Err() != nil {
			why = fmt.Sprintf("no quorum has responded within %v; retry", confirmTimeout)
		} else if coded := codeOf(err); coded != nil {
			why = coded.Description
		}
		return &protocol.Error{Code: protocol.CodeUnavailable, Description: "this node cannot confirm that it is current: " + why}
	}
	s.proofMu.Lock()
	defer s.proofMu.Unlock()
	if accepted >= s.proof.accepted && !began.Before(s.proof.began) {
		s.proof = proof{began, time.Now(), accepted}
	}
	return nil
}

// latestProof must be called before the read to which the proof is applied.
func (s *Server) latestProof() proof {
	s.proofMu.Lock()
	defer s.proofMu.Unlock()
	return s.proof
}

// isRecent reports whether a read that began at some time may send its changes. The leader's own commit of
// the newest one is a proof too, which saves most replies a round of heartbeats. Another node's clock would
// prove nothing.
func (s *Server) isRecent(p proof, read, newestChange time.Time) bool {
	return read.Sub(p.began) < ProofLifetime || s.Leader && read.Sub(newestChange).Abs() < ProofLifetime
}
