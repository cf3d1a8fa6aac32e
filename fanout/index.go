package fanout

import (
	"fmt"
	"hash/maphash"
	"math/bits"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cornelk/hashmap"
	"github.com/nats-io/nats-server/v2/server/gsl"
)

const (
	// keyShards is the number of shards, each of which can be written concurrently with the others.
	// It must be a power of two. The array of shards takes 4 KiB.
	keyShards = 64
	// minBuckets is the size of a shard's smallest table. It must be a power of two.
	minBuckets = 4
)

// keyIndex is a hash table with lock-free reads that maps keys to non-nil pointers. Readers also
// follow those pointers without a lock, so the owner of a value must make that safe.
//
// # Why it wraps hashmap.Map
//
// cornelk/hashmap v1.0.8 keeps all entries in one linked list, sorted by hash, with an index of
// pointers into the list. Its reads are lock-free and correct, but its writes are not correct. The
// race detector does not notice, because every access is atomic:
//
//   - Set concurrent with Del loses keys.
//   - Growth, which is asynchronous, restores keys that Del removes concurrently.
//   - GetOrInsert can add an entry to the index but not to the list.
//   - The first insert into a bucket searches from the head of the list.
//
// keyIndex therefore uses only NewSized, SetHasher, Set, Get, Del and Range, as described below.
//
// # Why this map
//
// Using it is a project requirement, and a lookup takes no lock and allocates nothing. sync.Map has
// the same properties, is faster and no larger, and could replace it here without changes
// elsewhere; BenchmarkKeyIndex compares the two. With a read-write lock, every lookup would write
// to the lock. A copy-on-write map is too slow for a million watchers that register one at a time.
// (To upgrade cornelk/hashmap, specify a version: the module proxy reports no latest one.)
//
// # Writers and readers
//
// Keys are distributed over shards by their hash. A shard has a table and a mutex. Writers hold the
// mutex while they read and change the table. Readers load the table through an atomic pointer and
// take no lock.
//
// # The map's index never changes
//
// A table of B buckets has an index of 2B slots, selected by the top bits of the hash. The top bit
// of our hashes is 0, so they use only the lower B slots. Their lowest bit is 1. Before a table is
// published, each of the B slots gets a sentinel: an entry with the smallest hash of its bucket.
// The lowest bit of that hash is 0, so no key equals the sentinel, and all keys of the bucket come
// after it in the list. Therefore:
//
//   - The map changes a slot only for an entry with a smaller hash, or if the slot is empty.
//     Neither occurs, so each slot always points to its sentinel.
//   - Del changes a slot only if the slot points to the deleted entry. Sentinels are never deleted.
//   - The map grows when more than half of the slots are used. Exactly half are, so it never grows.
//   - A search starts at a sentinel and ends no later than the next one. The sentinels are inserted
//     from highest to lowest, so each goes to the front, where the search from the head of the list
//     ends immediately.
//
// # The list stays correct
//
// Del marks an entry as deleted. The next goroutine that walks past the entry, even a reader,
// unlinks it with a compare-and-swap of its predecessor's next pointer. In general, such a list
// loses an entry that is inserted after one that is being deleted. That cannot happen here, because
// there is only one writer at a time and its search never stops at a marked entry.
//
// A reader's compare-and-swap only unlinks a marked entry, and succeeds only while the predecessor
// still points to it. After each Del, and before it unlocks the mutex, the writer walks past the
// entry with a Get of the same key. From then on no live entry points to the marked one, and none
// ever will: entries are not reused, and the garbage collector does not reuse the address while a
// reader holds it. A late compare-and-swap therefore fails, and cannot undo an insert. The walk
// also frees the entry with its key and value, which would otherwise linger until the next walk.
//
// A reader may be at an entry while it is deleted, and continue from there. It still reaches every
// live entry that followed the deleted one, because only marked entries are unlinked. It may miss
// entries that were inserted since, but it reached the entry before the deletion, and so before
// those inserts: its lookup overlaps them and can be ordered first. The same holds for the value of
// the deleted entry. Each lookup thus returns what was registered at some moment between its start
// and its end.
//
// # Replacing tables
//
// A shard with 2B keys gets a table of 2B buckets before the next insert, and a shard with fewer
// than B/4 keys gets one of B/4 buckets. The writer builds the new table under the mutex, so that
// the old one cannot change, and then swaps the pointer. The new table has about one key per
// bucket, so the number of keys must double before it grows again, or fall to a quarter before it
// shrinks: copying n keys is amortized over at least 3n/4 updates.
//
// The old table is never written again. A reader in the old table loaded the pointer before the
// swap, so the swap happened during its lookup, and it finds the state at the swap or at an earlier
// moment of the lookup. A later lookup loads the new table and sees all updates.
//
// A reader may thus return a pointer that has since been replaced or deleted. That is true of any
// table, since the reader may be preempted right after it finds the pointer, so callers must handle
// it. A watcher knows whether it was stopped, and a watch starts only after update has returned, so
// every later lookup finds it.
//
// # Costs
//
// Each key takes 2 to 4 bytes of filter, a 48-byte entry, and 8 bytes for the pointer, because the
// map stores a pointer to its value. (The map cannot hold a V itself, because Get would return a
// copy.) Each bucket, with one to two keys, takes 72 bytes for a sentinel and two slots. Replacing
// a value allocates 8 bytes. A lookup hashes the key twice, once for the shard and once in the map,
// and allocates nothing. An update that replaces a table takes time proportional to its shard's
// keys, and delays only other updates of that shard.
type keyIndex[V any] struct {
	shards [keyShards]keyShard[V]
	hash   func(key string) uintptr // top bit 0, lowest bit 1; see tableHash
}

// keyShard is padded to a multiple of a cache line, so that writers of one shard do not slow down
// readers of the next.
type keyShard[V any] struct {
	table   atomic.Pointer[hashmap.Map[string, *V]] // nil before the first key
	filter  atomic.Pointer[keyFilter]               // of the keys in table; nil before the first key
	keys    atomic.Int64                            // written with mu held
	buckets uintptr                                 // number of buckets of table; guarded by mu
	removed uintptr                                 // removed keys whose bits are still in the filter; guarded by mu
	mu      sync.Mutex                              // held for every write to table and filter
	_       [16]byte
}

// newKeyIndex returns an empty index.
func newKeyIndex[V any]() *keyIndex[V] {
	seed := maphash.MakeSeed()
	return &keyIndex[V]{hash: func(key string) uintptr {
		return tableHash(maphash.String(seed, key))
	}}
}

// tableHash converts h to the form that tables need: top bit 0, lowest bit 1.
func tableHash(h uint64) uintptr {
	return uintptr(h>>(65-bits.UintSize)) | 1
}

// shard selects the shard by the low bits of the hash, without the lowest, which is always 1.
// Tables use the top bits.
func (x *keyIndex[V]) shard(hash uintptr) *keyShard[V] {
	return &x.shards[hash>>1&(keyShards-1)]
}

// find returns the value of key, or nil. hash must be the hash of key. Any goroutine may call it;
// it never blocks and does not allocate.
func (x *keyIndex[V]) find(hash uintptr, key string) *V {
	table := x.shard(hash).table.Load()
	if table == nil {
		return nil
	}
	v, _ := table.Get(key)
	return v
}

// mayHave returns false only if no key with that hash has a value. False positives are rare. Any
// goroutine may call it, and it never blocks. Like find, it sees every update that has returned.
func (x *keyIndex[V]) mayHave(hash uintptr) bool {
	filter := x.shard(hash).filter.Load()
	return filter != nil && filter.mayHave(hash)
}

// has reports whether key has a value.
func (x *keyIndex[V]) has(key string) bool {
	hash := x.hash(key)
	return x.mayHave(hash) && x.find(hash, key) != nil
}

// update calls f with the value of key, or nil, and stores the result as the new value; nil deletes
// the key. The index retains key, so it must not be a substring of something large. Any lookup that
// starts after update returns sees the change. Any goroutine may call update. Updates of the same
// shard are serialized, so f must be short and must not call update.
//
// f may modify what old points to and return old. Then the index does not change, and readers may
// be using the value at the same time. If f panics, nothing changes.
func (x *keyIndex[V]) update(key string, f func(old *V) *V) {
	s := x.shard(x.hash(key))
	s.mu.Lock()
	defer s.mu.Unlock()
	var old *V
	table := s.table.Load()
	if table != nil {
		old, _ = table.Get(key)
	}
	switch v := f(old); {
	case v == old:
	case old == nil:
		s.insert(key, v, x.hash)
	case v == nil:
		s.remove(key, x.hash)
	default:
		table.Set(key, v)
	}
}

// insert adds a key that is not in the shard. The caller holds mu.
func (s *keyShard[V]) insert(key string, v *V, hash func(string) uintptr) {
	switch keys := s.keys.Load(); {
	case s.buckets == 0:
		s.rebuild(minBuckets, hash)
	case keys >= int64(2*s.buckets):
		s.rebuild(2*s.buckets, hash)
	}
	s.filter.Load().add(hash(key)) // first, so that the filter has no false negatives
	s.table.Load().Set(key, v)
	s.keys.Add(1)
}

// remove deletes a key that is in the shard. The caller holds mu.
func (s *keyShard[V]) remove(key string, hash func(string) uintptr) {
	table := s.table.Load()
	table.Del(key)
	table.Get(key) // walks past the deleted entry, which unlinks it
	s.removed++
	if keys := s.keys.Add(-1); s.buckets > minBuckets && keys < int64(s.buckets/4) {
		s.rebuild(max(s.buckets/4, minBuckets), hash)
	} else if s.removed > s.buckets {
		s.refilter(hash)
	}
}

// refilter builds a new filter for the current keys. The caller holds mu.
func (s *keyShard[V]) refilter(hash func(string) uintptr) {
	filter := newKeyFilter(s.buckets)
	s.table.Load().Range(func(key string, v *V) bool {
		if v != nil { // nil for a sentinel
			filter.add(hash(key))
		}
		return true
	})
	s.removed = 0
	s.filter.Store(filter)
}

// rebuild moves all keys to a new table. The caller holds mu.
func (s *keyShard[V]) rebuild(buckets uintptr, hash func(string) uintptr) {
	next := newKeyTable[V](buckets, hash)
	if table := s.table.Load(); table != nil {
		table.Range(func(key string, v *V) bool {
			if v != nil { // nil for a sentinel
				next.Set(key, v)
			}
			return true
		})
	}
	s.buckets = buckets
	s.table.Store(next)
	s.refilter(hash)
}

// newKeyTable returns a table with its sentinels and no keys. buckets must be a power of two.
func newKeyTable[V any](buckets uintptr, hash func(string) uintptr) *hashmap.Map[string, *V] {
	table := hashmap.NewSized[string, *V](2 * buckets)
	shift := bits.UintSize - bits.Len(uint(buckets))
	var sentinel uintptr
	table.SetHasher(func(string) uintptr { return sentinel })
	for b := buckets; b > 0; b-- {
		sentinel = (b - 1) << shift
		table.Set("", nil)
	}
	table.SetHasher(hash) // not atomic, so it must precede publication of the table
	return table
}

// keyFilter quickly rules out keys that are not in a shard of the index. Most changes in a busy
// store are to unwatched keys, and an index lookup takes much longer. It is a Bloom filter (1970)
// with all of a key's bits in one word (Putze, Sanders and Singler, 2007), so a check is a single
// memory read.
//
// Readers take no lock. The writer holds the shard's mutex and sets a key's bits before it adds the
// key to the table. Bits are never cleared, so there is no false negative for a key that was
// inserted before the check started. A shard that has removed many keys rebuilds its filter
// instead, because a filter that supports removal would take four times the memory.
type keyFilter struct{ words []atomic.Uint64 }

// newKeyFilter returns an empty filter for a table with the given number of buckets, a power of
// two. A bucket holds one to two keys, which gives 16 to 32 bits per key.
func newKeyFilter(buckets uintptr) *keyFilter {
	return &keyFilter{make([]atomic.Uint64, max(buckets/2, 1))}
}

func (f *keyFilter) place(hash uintptr) (word *atomic.Uint64, bits uint64) {
	h := uint64(hash) * 0x9E3779B97F4A7C15 // Fibonacci hashing, because the tables use the plain bits of the hash
	return &f.words[h>>32&uint64(len(f.words)-1)], 1<<(h>>58) | 1<<(h>>26&63) | 1<<(h>>20&63)
}

func (f *keyFilter) add(hash uintptr) {
	word, bits := f.place(hash)
	word.Or(bits)
}

// mayHave returns false only if no key with that hash was added.
func (f *keyFilter) mayHave(hash uintptr) bool {
	word, bits := f.place(hash)
	return word.Load()&bits == bits
}

// patternIndex finds the watchers of patterns. It uses the subject matcher of nats-server, so a
// pattern means the same in this process and in NATS subscriptions.
//
// The matcher calls back with its lock held, so match only collects the watchers, and the
// dispatcher delivers afterward. The matcher does not validate patterns; callers must check them
// first.
type patternIndex struct {
	matcher interface { // a matcher; see keyMatcher for why it is an interface
		Insert(pattern string, w *watcher) error
		Remove(pattern string, w *watcher) error
		Count() uint32
		collect(subject string, buf []*watcher) []*watcher
	}
	count atomic.Int64 // number of patterns in matcher

	mu         sync.Mutex
	everything atomic.Pointer[watcher] // first watcher of >; written with mu held
}

type matcher struct{ *gsl.GenericSublist[*watcher] }

// collect appends to buf the watchers whose patterns match a subject.
func (m matcher) collect(subject string, buf []*watcher) []*watcher {
	m.Match(subject, func(w *watcher) { buf = append(buf, w) })
	return buf
}

const everyKey = ">"

func (x *patternIndex) add(w *watcher) {
	if w.filter != everyKey {
		for pattern := range strings.SplitSeq(w.filter, " ") {
			if err := x.matcher.Insert(pattern, w); err != nil {
				panic(fmt.Sprintf("fanout: bug: the matcher rejects the valid pattern %q: %v", pattern, err))
			}
			x.count.Add(1)
		}
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.everything.Store(w.link(x.everything.Load()))
}

func (x *patternIndex) remove(w *watcher) {
	if w.filter != everyKey {
		for pattern := range strings.SplitSeq(w.filter, " ") {
			if err := x.matcher.Remove(pattern, w); err == nil {
				x.count.Add(-1)
			}
		}
		return
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.everything.Store(w.unlink(x.everything.Load()))
}

// any reports whether there are watchers of patterns other than >.
func (x *patternIndex) any() bool { return x.count.Load() > 0 }

// match appends to buf the watchers of patterns other than > that match the subject form of key.
func (x *patternIndex) match(key string, buf []*watcher) []*watcher {
	return x.matcher.collect(SubjectForm(key), buf)
}
