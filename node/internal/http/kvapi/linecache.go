package kvapi

import (
	"slices"
	"sync"
	"sync/atomic"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// lineCache holds encoded changes, so that each is encoded once for all streams.
type lineCache struct {
	// These hold the pieces of changes. Large values have a smaller cache.
	recent [1024]atomic.Pointer[encoded]
	long   [128]atomic.Pointer[encoded]
	// The newest large batches each have a cache. In recent, their changes would evict each other
	// before the next stream's turn.
	batches [2]atomic.Pointer[encodedBatch]

	mu    sync.Mutex
	whole []*wholeLine // oldest first
}

type encodedBatch struct {
	revision uint64
	changes  []atomic.Pointer[encoded]
}

// encoded is a piece of a change. It does not refer to the event, which would keep the whole value
// in memory.
type encoded struct {
	id     pieceID
	binary bool // as in pieces
	text   []byte
}

type pieceID struct {
	revision uint64
	key      string
	number   int
	purged   bool // after a purge, the text with the previous value must not be sent again
}

const largeValue = 8 << 10 // larger values go to the smaller cache

// nextPiece returns the next of the pieces of a change.
func (c *lineCache) nextPiece(e *fanout.Event, p *pieces) []byte {
	slots := c.recent[:]
	if p.size() > largeValue {
		slots = c.long[:]
	} else if e.BatchSize > protocol.MaxOperations {
		slots = c.cacheOfBatch(e)
	}
	id := pieceID{e.Revision, e.Key, p.next, p.prevPurged}
	slot := &slots[((e.Revision+uint64(e.Batch))*uint64(p.count)+uint64(p.next))%uint64(len(slots))]
	if known := slot.Load(); known != nil && known.id == id {
		p.next, p.binary = p.next+1, known.binary
		return known.text
	}
	text := p.appendNext(nil)
	slot.Store(&encoded{id, p.binary, text})
	return text
}

// cacheOfBatch returns the cache for the large batch that e belongs to. A batch that is older than
// those with their own cache uses the shared one.
func (c *lineCache) cacheOfBatch(e *fanout.Event) []atomic.Pointer[encoded] {
	oldest, revision := -1, e.Revision
	for i := range c.batches {
		switch b := c.batches[i].Load(); {
		case b == nil:
			oldest, revision = i, 0
		case b.revision == e.Revision:
			return b.changes
		case b.revision < revision:
			oldest, revision = i, b.revision
		}
	}
	if oldest < 0 {
		return c.recent[:]
	}
	b := &encodedBatch{e.Revision, make([]atomic.Pointer[encoded], e.BatchSize)}
	c.batches[oldest].Store(b)
	return b.changes
}

// wholeLine is the "data:" line of a large change, which streams send with one write. In pieces,
// the system calls would double the time that it takes to reach a fleet.
type wholeLine struct {
	id    pieceID
	users atomic.Int32
	once  sync.Once
	text  []byte // nil if the line exceeds both 1 MiB and twice the size of the values
}

// maxWholeLines bounds what slow clients keep in memory, because a line that is in use is never
// replaced.
const maxWholeLines = 4

// borrow returns the whole line of a change, which the caller must release. It returns nil if the
// change must be sent in pieces.
func (c *lineCache) borrow(e *fanout.Event, p pieces) *wholeLine {
	l := c.reserve(pieceID{revision: e.Revision, key: e.Key, purged: p.prevPurged})
	if l == nil {
		return nil
	}
	defer func() {
		if l.text == nil { // also after a panic
			l.release()
		}
	}()
	l.once.Do(func() {
		parts, size := [][]byte{[]byte("data: ")}, 0
		for p.left() {
			piece := c.nextPiece(e, &p)
			size += len(piece)
			if size > max(2*p.size(), 1<<20) {
				return
			}
			parts = append(parts, piece)
		}
		l.text = slices.Concat(parts...)
	})
	if l.text == nil {
		return nil
	}
	return l
}

func (l *wholeLine) release() { l.users.Add(-1) }

// reserve finds or adds a line, and counts the caller as its user. It returns nil if there is no
// room.
func (c *lineCache) reserve(id pieceID) *wholeLine {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.whole {
		if l.id == id {
			l.users.Add(1)
			return l
		}
	}
	if len(c.whole) == maxWholeLines {
		unused := slices.IndexFunc(c.whole, func(l *wholeLine) bool { return l.users.Load() == 0 })
		if unused < 0 {
			return nil
		}
		c.whole = slices.Delete(c.whole, unused, unused+1)
	}
	l := &wholeLine{id: id}
	l.users.Add(1)
	c.whole = append(c.whole, l)
	return l
}
