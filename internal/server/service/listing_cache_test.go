package service

import (
	"bytes"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/watchcast/watchcast/fanout"
	"github.com/watchcast/watchcast/internal/wire/protocol"
)

// cachedStore is a [Store] with a cache. It counts the entries that lists read from it.
type cachedStore struct {
	Store
	t        *testing.T
	cache    listCache
	entries  []protocol.Change // in key order
	revision uint64
	oldest   uint64
	read     int
	sent     int  // bytes of all chunks
	searches int  // for changes
	pauses   bool // lists pause before each entry
}

func newCachedStore(t *testing.T, keys int) *cachedStore {
	s := &cachedStore{t: t, revision: 1}
	t.Cleanup(s.cache.clear)
	for i := range keys {
		s.entries = append(s.entries, protocol.Change{Op: fanout.Put, Key: fmt.Sprintf("k.%05d", i), Value: make([]byte, 10_000), Revision: 1})
	}
	return s
}

func (s *cachedStore) put(i int) {
	s.revision++
	s.entries[i].Value, s.entries[i].Revision = fmt.Append(nil, s.revision), s.revision
}

func (s *cachedStore) Since(_ fanout.Filter, revision uint64) (Listing, error) {
	s.searches++
	if revision < s.oldest {
		return Listing{}, &protocol.GoneError{}
	}
	changed := slices.ContainsFunc(s.entries, func(c protocol.Change) bool { return c.Revision > revision })
	return Listing{Next: func() (protocol.Change, bool) { return protocol.Change{}, changed }}, nil
}

// open begins a list. The result reads up to n chunks, and checks them against the state at the
// beginning.
func (s *cachedStore) open(patterns string) (read func(n int)) {
	state := slices.Clone(s.entries)
	after := func(_ fanout.Filter, key string) func() (protocol.Change, bool) {
		rest := slices.DeleteFunc(slices.Clone(state), func(c protocol.Change) bool { return c.Key <= key })
		paused := false
		return func() (c protocol.Change, ok bool) {
			if paused = s.pauses && !paused; paused {
				return c, true
			}
			if ok = len(rest) > 0; ok {
				c, rest = rest[0], rest[1:]
				s.read++
			}
			return c, ok
		}
	}
	source := &cachedChunks{
		cache: &s.cache, store: s, state: Listing{Revision: s.revision, After: after},
		key: listKey{patterns, chunkFormat{encoding: protocol.Binary, limit: chunkLimit(1 << 20)}},
	}
	want := state
	return func(n int) {
		s.t.Helper()
		for more := true; more && n > 0; n-- {
			next := source.encode()
			for next.paused {
				next = source.encode()
			}
			s.sent += len(next.data)
			for c, err := range (protocol.Chunk{Encoding: next.encoding}).Decode(next.data) {
				if err != nil || len(want) == 0 || c.Key != want[0].Key || c.Revision != want[0].Revision || !bytes.Equal(c.Value, want[0].Value) {
					s.t.Fatalf("%s at revision %d is not the next entry of the state; error: %v", c.Key, c.Revision, err)
				}
				want = want[1:]
			}
			more = next.more
			if more != (len(want) > 0) {
				s.t.Fatalf("more = %v with %d entries left, want %v", more, len(want), !more)
			}
		}
	}
}

const allChunks = 1 << 20

// wantEncoded reads a whole list, and checks how many of its entries were encoded for it.
func (s *cachedStore) wantEncoded(what, patterns string, want int) {
	s.t.Helper()
	s.read = 0
	s.open(patterns)(allChunks)
	if s.read != want {
		s.t.Errorf("%s: %d entries were encoded, want %d", what, s.read, want)
	}
}

// TestFirstListIsCompressed: the cache has compressed the chunk anyway, so its first reader gets
// that copy.
func TestFirstListIsCompressed(t *testing.T) {
	s := newCachedStore(t, 50)
	s.open("k.>")(allChunks)
	if s.sent > 50*10_000/2 {
		t.Errorf("the list took %d bytes, want it to be compressed", s.sent)
	}
}

// TestListIsEncodedOnce: lists share their chunks as long as their entries are the same, and no
// longer.
func TestListIsEncodedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCachedStore(t, 50)
		s.wantEncoded("the first list", "k.>", 50)
		s.wantEncoded("the same list", "k.>", 0)
		s.wantEncoded("another pattern", ">", 50)
		s.revision++
		s.wantEncoded("after a write to another key", "k.>", 0)
		s.put(49)
		s.wantEncoded("after a change", "k.>", 50)
		s.wantEncoded("again", "k.>", 0)
		s.entries[0].Value = nil
		s.revision++
		s.oldest = s.revision
		s.wantEncoded("after a restore", "k.>", 50)
		<-time.After(cacheTime)
		synctest.Wait()
		if s.cache.bytes != 0 || len(s.cache.lists) != 0 {
			t.Errorf("the cache still holds %d lists with %d bytes, want all to have expired", len(s.cache.lists), s.cache.bytes)
		}
		s.entries[0].TTL = time.Minute
		s.wantEncoded("with a TTL", "k.>", 50)
		s.wantEncoded("with a TTL again", "k.>", 50)
	})
}

// TestScanIsDoneOnce: a list with a single chunk is cached only if it took a scan, and pauses
// change no chunk.
func TestScanIsDoneOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		small, large := newCachedStore(t, 2), newCachedStore(t, 50)
		small.wantEncoded("a small list", "k.>", 2)
		small.wantEncoded("the same list", "k.>", 2)
		small.pauses, large.pauses = true, true
		small.wantEncoded("a scan", "*.*", 2)
		small.wantEncoded("the same scan", "*.*", 0)
		large.wantEncoded("a scan with several chunks", "*.*", 50)
		large.wantEncoded("that scan again", "*.*", 0)
	})
}

// TestOutdatedListIsCheckedOnce: a scan does not search for changes again after each pause.
func TestOutdatedListIsCheckedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newCachedStore(t, 3)
		s.pauses = true
		s.wantEncoded("a scan", "*.*", 3)
		s.put(0)
		s.wantEncoded("after a change", "*.*", 3)
		s.revision++
		s.oldest = s.revision
		s.wantEncoded("after a restore", "*.*", 3)
		if s.searches != 2 {
			t.Errorf("2 scans searched for changes %d times, want once each", s.searches)
		}
	})
}

// TestOpenListsKeepTheirState: a list continues from its own state when the cache replaces or drops
// its chunks.
func TestOpenListsKeepTheirState(t *testing.T) {
	t.Parallel()
	s := newCachedStore(t, 50)
	first, second, late := s.open(">"), s.open(">"), s.open(">")
	first(2)
	second(4)
	first(1)
	s.put(40)
	newer := s.open(">")
	newer(8)
	first(allChunks)
	late(allChunks)
	s.cache.clear()
	second(allChunks)
	newer(allChunks)
}

func TestListCacheIsBounded(t *testing.T) {
	t.Parallel()
	s := newCachedStore(t, 2*cacheBytes/10_000)
	for range 2 {
		s.open(">")(allChunks)
		if s.cache.bytes > cacheBytes {
			t.Errorf("the cache has %d bytes; the limit is %d", s.cache.bytes, cacheBytes)
		}
	}
}
