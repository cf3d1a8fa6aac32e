package replicas

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"iter"
	"math"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/fsm"
	"github.com/watchcast/watchcast/internal/base/timing"
	"github.com/watchcast/watchcast/internal/server/service"
)

const (
	catchUpTimeout = 10 * time.Second // for a member to reach the revision
	catchUpPoll    = 5 * time.Millisecond
	turnBytes      = 32 << 10 // hashed in one turn of the budget for bulk reads
)

var errOvertaken = errors.New("a restore or a burst of writes overtook the comparison; try again")

// Replica is this node's copy of the store.
type Replica struct {
	Machine   *fsm.FSM
	Ring      *fanout.Ring  // receives the events of Machine
	Committed func() uint64 // Raft's commit index
	Pace      *service.Pace
}

// Digest summarizes the keys, values and revisions of a replica.
type Digest struct {
	Keys int    `json:"keys"`
	Hash string `json:"hash,omitempty"`
}

// digest returns the Digest of the state at a recent or imminent revision. Members of different
// releases must agree on it, so any change to the hash needs a new [DigestPath].
func (r Replica) digest(ctx context.Context, revision uint64) (Digest, error) {
	entries, err := r.at(ctx, revision)
	if err != nil {
		return Digest{}, err
	}
	next, stop := iter.Pull(entries)
	defer stop()
	set := setHash{one: sha256.New()}
	for more := true; more; {
		err := r.Pace.Do(ctx, func() {
			for hashed := 0; hashed < turnBytes; {
				var e fsm.Entry
				if e, more = next(); !more {
					return
				}
				hashed += set.add(e)
			}
		})
		if err != nil {
			return Digest{}, err
		}
	}
	return Digest{set.count, hex.EncodeToString(set.sum[:])}, nil
}

// at returns the entries as they were at revision, in no particular order.
func (r Replica) at(ctx context.Context, revision uint64) (iter.Seq[fsm.Entry], error) {
	ctx, cancel := context.WithTimeout(ctx, catchUpTimeout)
	defer cancel()
	// A restore is applied before it is committed, and may never be.
	reached := func() uint64 { return min(r.Committed(), r.Machine.Revision()) }
	if !await(ctx, reached, revision) {
		return nil, fmt.Errorf("it is only at revision %d; try again once it has caught up", reached())
	}
	all, err := fanout.PatternFilter(">")
	if err != nil {
		return nil, err
	}
	current := r.Machine.List(all)
	if current.Revision == revision {
		return current.Entries(), nil
	}
	undo, err := r.firstChanges(ctx, all, revision)
	if err != nil {
		return nil, err
	}
	return func(yield func(fsm.Entry) bool) {
		for e := range current.Entries() {
			if undo[e.Key] == nil && !yield(e) {
				return
			}
		}
		for key, e := range undo {
			if e.PrevValue != nil && !yield(fsm.Entry{Key: key, Value: e.PrevValue, Revision: e.PrevRevision}) {
				return
			}
		}
	}, nil
}

// firstChanges returns each key's first event after revision. It covers every change that was
// applied before the call.
func (r Replica) firstChanges(ctx context.Context, all fanout.Filter, revision uint64) (map[string]*fanout.Event, error) {
	// A change is visible in the store shortly before it is in the ring, so wait for the latest
	// one.
	changes, err := r.Machine.Since(all, revision)
	if err != nil {
		return nil, errOvertaken
	}
	var latest uint64
	for change := range changes.All() {
		latest = max(latest, change.Revision)
	}
	first := map[string]*fanout.Event{}
	complete := await(ctx, r.Ring.Revision, latest) && r.Ring.Between(revision, math.MaxUint64, func(e *fanout.Event) {
		if first[e.Key] == nil {
			first[e.Key] = e
		}
	})
	if !complete {
		return nil, errOvertaken
	}
	return first, nil
}

// await reports whether position reaches revision before ctx ends.
func await(ctx context.Context, position func() uint64, revision uint64) bool {
	for position() < revision {
		if ctx.Err() != nil {
			return false
		}
		timing.Sleep(ctx, catchUpPoll)
	}
	return true
}

// setHash is the XOR of the hashes of entries, so their order does not matter. Keys are unique, so
// no two cancel out.
type setHash struct {
	sum     [sha256.Size]byte
	count   int
	one     hash.Hash
	scratch []byte
}

// add returns the number of bytes that it has hashed.
func (s *setHash) add(e fsm.Entry) int {
	head := binary.BigEndian.AppendUint64(s.scratch[:0], e.Revision)
	head = binary.BigEndian.AppendUint32(head, uint32(len(e.Key)))
	head = append(head, e.Key...)
	s.one.Reset()
	s.one.Write(head)
	s.one.Write(e.Value)
	s.scratch = s.one.Sum(head[:0])
	subtle.XORBytes(s.sum[:], s.sum[:], s.scratch)
	s.count++
	return len(head) + len(e.Value)
}
