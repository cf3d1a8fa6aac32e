package service

import (
	"bytes"
	"sync"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// Limits of a listCache.
const (
	cacheBytes = 16 << 20
	cacheTime  = 5 * time.Second
)

// listCache keeps the encoded chunks of recent lists, because a fleet that starts requests the same
// list hundreds of times. Each reply still has its own state, and continues from there when the
// cache lacks the next chunk, so the cache may drop any list, or stop adding to it, at any time.
type listCache struct {
	mu    sync.Mutex
	lists map[listKey]*cachedList
	bytes int
}

// listKey identifies the lists whose chunks are equal for equal states.
type listKey struct {
	patterns string // one per line; not Filter.String, which is ambiguous if a pattern has spaces
	chunkFormat
}

// cachedList is the first chunks of a list.
type cachedList struct {
	key      listKey
	revision uint64
	expiry   *time.Timer

	// Guarded by listCache.mu.
	chunks []chunk // nil once the list was dropped
	bytes  int
}

// find returns the cached list that has the same entries as the state at a revision, or nil. Writes
// to other keys raise the revision, so it asks unchanged whether any matching key has changed since
// the older of the two states.
func (c *listCache) find(key listKey, revision uint64, unchanged func(since uint64) bool) *cachedList {
	c.mu.Lock()
	l := c.lists[key]
	c.mu.Unlock()
	if l == nil || l.revision != revision && !unchanged(min(l.revision, revision)) {
		return nil
	}
	return l
}

// has reports whether a list is cached at any revision.
func (c *listCache) has(key listKey) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lists[key] != nil
}

// begin caches the first chunk of a list in place of an older one. It returns nil if the list is
// not cached.
func (c *listCache) begin(key listKey, revision uint64, first chunk) *cachedList {
	c.mu.Lock()
	defer c.mu.Unlock()
	if old := c.lists[key]; old != nil {
		if old.revision >= revision {
			return nil
		}
		c.drop(old)
	}
	l := &cachedList{key: key, revision: revision}
	if !first.more && !first.scanned || !c.store(l, first) { // a single chunk usually costs little compared with its request
		return nil
	}
	if c.lists == nil {
		c.lists = make(map[listKey]*cachedList)
	}
	c.lists[key] = l
	l.expiry = time.AfterFunc(cacheTime, func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.drop(l)
	})
	return l
}

// get returns chunk i of a list, counted from 0, if it is cached. l may be nil.
func (c *listCache) get(l *cachedList, i int) (chunk, bool) {
	if l == nil {
		return chunk{}, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if i >= len(l.chunks) {
		return chunk{}, false
	}
	return l.chunks[i], true
}

// add caches chunk i of a list if the list has all earlier ones, and reports whether it has. l may
// be nil.
func (c *listCache) add(l *cachedList, i int, next chunk) bool {
	if l == nil {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return l.chunks != nil && i == len(l.chunks) && c.store(l, next)
}

// store appends a copy of a chunk to a list, and reports whether it has.
func (c *listCache) store(l *cachedList, next chunk) bool {
	size := max(len(next.data), protocol.ChunkBytes) // so that the number of chunks is limited, too
	if l.chunks == nil {
		size += len(l.key.patterns)
	}
	if next.hasTTL || c.bytes+size > cacheBytes {
		return false
	}
	if next.encoding == protocol.Binary {
		if compressed, ok := protocol.Compress(next.data); ok {
			next.data, next.encoding = compressed, protocol.Snappy
		}
	}
	next.data = bytes.Clone(next.data)
	l.chunks = append(l.chunks, next)
	l.bytes += size
	c.bytes += size
	return true
}

func (c *listCache) drop(l *cachedList) {
	if l.chunks == nil {
		return
	}
	l.expiry.Stop()
	delete(c.lists, l.key)
	c.bytes -= l.bytes
	l.chunks = nil
}

// clear drops all lists.
func (c *listCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, l := range c.lists {
		c.drop(l)
	}
}

// cachedChunks is a [chunkSource] that takes the chunks of a list from the cache where it can, and
// adds the others.
type cachedChunks struct {
	cache  *listCache
	store  Store
	filter fanout.Filter
	key    listKey
	state  Listing

	list     *cachedList // nil if the list is not cached
	own      *chunker    // nil unless it is positioned at the next chunk
	count    int         // of the chunks so far
	lastKey  string      // of these chunks
	minSince uint64      // unchanged is known to be false for earlier revisions
}

func (c *cachedChunks) ready() (chunk, bool) {
	if c.count == 0 {
		c.list = c.cache.find(c.key, c.state.Revision, c.unchanged)
	}
	next, ok := c.cache.get(c.list, c.count)
	if ok {
		c.release()
		c.count, c.lastKey = c.count+1, next.lastKey
	}
	return next, ok
}

func (c *cachedChunks) encode() chunk {
	if next, ok := c.ready(); ok { // another reply has had its turn first
		return next
	}
	if c.own == nil {
		c.own = &chunker{chunkFormat: c.key.chunkFormat, entries: c.state.After(c.filter, c.lastKey)}
	}
	next := c.own.encode()
	if next.paused {
		return next
	}
	if c.count == 0 {
		c.list = c.cache.begin(c.key, c.state.Revision, next)
	}
	// The cached copy is usually compressed. If another reply has added that chunk first, it may
	// end at another key than c.own.
	if c.count == 0 || c.cache.add(c.list, c.count, next) {
		if cached, ok := c.cache.get(c.list, c.count); ok {
			next = cached
		}
	}
	c.count++
	return next
}

func (c *cachedChunks) release() {
	if c.own != nil {
		c.own.release()
		c.own = nil
	}
}

// unchanged reports whether no matching key has changed after a revision. It gives up at a pause of
// the search. It remembers a negative result, because a scan checks the cache again after each of
// its own pauses.
func (c *cachedChunks) unchanged(since uint64) bool {
	if since < c.minSince {
		return false
	}
	if changes, err := c.store.Since(c.filter, since); err == nil {
		if _, changed := changes.Next(); !changed {
			return true
		}
	}
	c.minSince = since + 1
	return false
}
