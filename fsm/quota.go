package fsm

import (
	"fmt"
	"sync"

	"github.com/watchcast/watchcast/internal/kverr"
)

// ErrQuotaExceeded means that a write would grow the store beyond the limit of a [Quota].
var ErrQuotaExceeded = kverr.New("fsm: the store is full", kverr.ErrQuotaExceeded)

// Quota limits [FSM.Size]. The leader consults it before it proposes a command. The FSM itself never
// rejects a command or a snapshot for its size, so replicas with different limits cannot diverge, and
// existing data always loads.
//
// The history counts with its whole budget, whether or not it is full. Replacing or deleting a value, which
// moves it to the history, therefore never needs room, and a delete frees room immediately.
//
// Writes in flight may fail or commit in any order, so each of their keys counts with the largest size
// that it can reach. Any goroutine may use a Quota.
type Quota struct {
	fsm   *FSM
	limit int64

	mu       sync.Mutex
	inFlight map[string]keyInFlight
	reserved int64 // sum of the sizes in inFlight
}

// keyInFlight describes the writes in flight for one key.
type keyInFlight struct {
	writes int
	size   int64 // the largest size that any of them gives the key
}

// NewQuota returns a quota of limit bytes for f.
func NewQuota(f *FSM, limit int64) *Quota {
	return &Quota{fsm: f, limit: limit, inFlight: make(map[string]keyInFlight)}
}

// Reservation is the share of a [Quota] that a write holds while it is in flight.
type Reservation struct {
	quota *Quota
	keys  []string
}

// Reserve admits a command, or returns an error that wraps [ErrQuotaExceeded]. A command that does not
// grow the store is always admitted, even above the limit.
func (q *Quota) Reserve(c Command) (Reservation, error) {
	var total int64
	for _, size := range c.keySizes {
		total += size
	}
	if total == 0 { // no puts
		return Reservation{}, nil
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	// Far from the limit there is no need to lock the store and look up what c replaces.
	if q.fsm.Size()+q.fsm.HistoryLimits().MaxBytes+q.reserved+total > q.limit {
		if err := q.check(&c); err != nil {
			return Reservation{}, err
		}
	}
	r := Reservation{quota: q}
	for key, size := range c.keySizes {
		k := q.inFlight[key]
		q.reserved += max(0, size-k.size)
		q.inFlight[key] = keyInFlight{k.writes + 1, max(size, k.size)}
		r.keys = append(r.keys, key)
	}
	return r, nil
}

// check returns an error if c may grow the store beyond the limit. The caller holds mu.
func (q *Quota) check(c *Command) error {
	q.fsm.mu.RLock()
	defer q.fsm.mu.RUnlock()
	s := q.fsm.read()
	if _, retry := s.requests.byID[c.RequestID]; retry {
		return nil // it gets the result of the first attempt, which may have succeeded
	}
	var growth int64
	for key, size := range c.keySizes {
		if k, ok := q.inFlight[key]; ok {
			// Shrinking this key earns nothing: another write may be counting on the same bytes.
			growth += max(0, size-max(k.size, s.keySize(key)))
		} else {
			growth += size - s.keySize(key)
		}
	}
	if growth <= 0 {
		return nil
	}
	used := s.entries.bytes + s.history.limits.MaxBytes
	if used+growth <= q.limit {
		for key, k := range q.inFlight {
			used += max(0, k.size-s.keySize(key))
		}
	}
	if used+growth <= q.limit {
		return nil
	}
	err := fmt.Errorf("%w: %d of %d bytes are in use, and the write needs %d more", ErrQuotaExceeded, used, q.limit, growth)
	if budget := s.history.limits.MaxBytes; budget > 0 {
		return fmt.Errorf("%w (%d are reserved for history)", err, budget)
	}
	return err
}

// Release ends the reservation. Call it once, after the command has been applied or has failed. It does
// nothing for the zero Reservation.
func (r Reservation) Release() {
	q := r.quota
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, key := range r.keys {
		k := q.inFlight[key]
		if k.writes--; k.writes > 0 {
			q.inFlight[key] = k
			continue
		}
		q.reserved -= k.size
		delete(q.inFlight, key)
	}
}
