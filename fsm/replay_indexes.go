package fsm

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/kv/sizes"
)

const (
	// An index is dropped after a period without readers, or once it may keep too many replaced
	// values in memory.
	indexPeriod    = 15 * time.Second
	indexHeldBytes = 16 << 20

	// spareChanges is how many more changes than the store has versions the filters' indexes may hold.
	spareChanges = 1 << 16
)

// changeIndexes keeps the indexes of the catch-ups in progress, because a follow loop reads the
// history in many requests, which would otherwise each search all of it.
//
// Readers with the same filter share an index, and take turns to fill it, so none waits for a reader
// that has paused or left. Together those indexes are about as large as one of the whole store, which
// suffices unless their filters overlap. Beyond that, readers share the fallback, an index of all keys.
type changeIndexes struct {
	mu       sync.Mutex // locked before FSM.mu
	byFilter map[filterID][]*keptIndex
	changes  int // in all but the fallback
	room     int // the limit for changes
}

// filterID identifies a filter in little memory. The zero value stands for the fallback.
type filterID [sha256.Size]byte

func idOf(filter fanout.Filter) filterID {
	_, isKey := filter.Key() // a key can be spelled like a pattern
	return sha256.Sum256(fmt.Append(nil, isKey, filter.String()))
}

// keptIndex is an index in [changeIndexes].
type keptIndex struct {
	changeIndex
	id    filterID
	used  bool        // in this period
	timer *time.Timer // ends the period; nil once the index was dropped
}

func (x *keptIndex) isFallback() bool { return x.id == filterID{} }

// replayHistory returns the next events of q. The error matches [ErrGone] unless the history proves
// that it has all of them.
func (f *FSM) replayHistory(q replayQuery) (piece, error) {
	for {
		p, err := f.searchHistory(q)
		if p != nil {
			return *p, nil
		}
		if err == nil {
			err = q.pause()
		}
		if err != nil {
			return piece{}, err
		}
	}
}

// searchHistory is one turn of [FSM.replayHistory]. It returns nil if it needs another.
func (f *FSM) searchHistory(q replayQuery) (_ *piece, err error) {
	c, id := &f.indexes, idOf(q.filter)
	c.mu.Lock()
	defer c.mu.Unlock()
	x := c.find(id, q.after)
	isNew := x == nil
	if isNew {
		if x, err = f.startIndex(q, id, q.filter); err != nil {
			return nil, err
		}
	}
	x.used = true
	if x.pass != nil {
		c.search(x)
	}
	switch {
	case x.isFallback():
		return f.readFallback(q, x)
	case isNew && x.pass == nil && x.size() <= pieceChanges: // it is not worth keeping
		defer c.drop(x)
	case c.changes > c.room:
		c.drop(x)
		if c.find(id, q.after) == nil {
			everything, _ := fanout.PatternFilter(">") // it is valid
			_, err = f.startIndex(q, filterID{}, everything)
		}
		return nil, err
	}
	if err := x.check(q); err != nil || x.pass != nil {
		return nil, err
	}
	return x.next(q.after, nil), nil
}

// search continues the pass of x. A panic drops x, because the node survives it, and other readers
// would miss the changes of the key that the pass was adding. The caller holds mu.
func (c *changeIndexes) search(x *keptIndex) {
	before, panicked := x.size(), true
	defer func() {
		c.changes += x.size() - before
		if panicked {
			c.drop(x)
		}
	}()
	x.search()
	panicked = false
}

// readFallback checks the history for each reader, because only the first one has started x.
func (f *FSM) readFallback(q replayQuery, x *keptIndex) (*piece, error) {
	if x.pass != nil {
		return nil, nil
	}
	if err := cmp.Or(f.checkHistory(q), x.check(q)); err != nil {
		return nil, err
	}
	return x.next(q.after, &q.filter), nil
}

func (f *FSM) checkHistory(q replayQuery) error {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.store.checkHistory(q)
}

// startIndex adds an index for the changes that q needs, among those of the keys that match filter.
// It replaces the indexes that start later.
func (f *FSM) startIndex(q replayQuery, id filterID, filter fanout.Filter) (*keptIndex, error) {
	f.lock()
	defer f.mu.Unlock()
	if err := f.store.checkHistory(q); err != nil {
		return nil, err
	}
	c := &f.indexes
	for _, other := range slices.Clone(c.byFilter[id]) {
		if other.after >= q.after {
			c.drop(other)
		}
	}
	if c.byFilter == nil {
		c.byFilter = make(map[filterID][]*keptIndex)
	}
	x, replaced := &keptIndex{changeIndex: f.store.newChangeIndex(filter, q.after), id: id}, f.Replaced()
	c.byFilter[id] = append(c.byFilter[id], x)
	c.room = spareChanges + f.store.entries.Len() + int(f.store.history.bytes/sizes.KeyOverhead)
	x.timer = time.AfterFunc(indexPeriod, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		if x.timer == nil || !x.used || x.pass == nil && f.Replaced()-replaced > indexHeldBytes {
			c.drop(x)
			return
		}
		x.used = false
		x.timer.Reset(indexPeriod)
	})
	return x, nil
}

// size returns what x counts toward the room of the indexes.
func (x *keptIndex) size() int {
	if x.isFallback() {
		return 0
	}
	return len(x.all.changes)
}

// covers reports whether there is an index for q.
func (c *changeIndexes) covers(q replayQuery) bool {
	id := idOf(q.filter)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.find(id, q.after) != nil
}

// find returns the index with a filter's next changes after a revision, or nil. The caller holds mu.
func (c *changeIndexes) find(id filterID, after uint64) *keptIndex {
	for _, x := range slices.Concat(c.byFilter[id], c.byFilter[filterID{}]) {
		if x.after <= after && after < x.all.through {
			return x
		}
	}
	return nil
}

// drop removes an index, unless that has happened. The caller holds mu.
func (c *changeIndexes) drop(x *keptIndex) {
	if x.timer == nil {
		return
	}
	x.timer.Stop()
	c.changes -= x.size()
	c.byFilter[x.id] = slices.DeleteFunc(c.byFilter[x.id], func(other *keptIndex) bool { return other == x })
	if len(c.byFilter[x.id]) == 0 {
		delete(c.byFilter, x.id)
	}
	*x = keptIndex{} // a stopped timer can stay in memory for a while
}

// clear drops all indexes, because the state was replaced.
func (c *changeIndexes) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, all := range c.byFilter {
		for _, x := range slices.Clone(all) {
			c.drop(x)
		}
	}
}
