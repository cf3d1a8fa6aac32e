package fanout

import (
	"fmt"
	"math/bits"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"weak"

	"github.com/cornelk/hashmap"
	"pgregory.net/rapid"

	"github.com/watchcast/watchcast/internal/testing/longtest"
)

// indexed is the value that the tests store. It records its key and version.
type indexed struct {
	key     string
	version uint64
}

// len returns the number of keys. It is exact only without concurrent updates.
func (x *keyIndex[V]) len() int {
	n := int64(0)
	for i := range x.shards {
		n += x.shards[i].keys.Load()
	}
	return int(n)
}

// keyHashes are the hash functions for the tests: the real one and worse ones.
var keyHashes = map[string]func(h uintptr) uintptr{
	"spread":     func(h uintptr) uintptr { return h },
	"one shard":  func(h uintptr) uintptr { return h &^ (2 * (keyShards - 1)) },
	"six hashes": func(h uintptr) uintptr { return h%6<<(bits.UintSize-4) | 1 },
}

func newKeyIndexWith(worse func(uintptr) uintptr) *keyIndex[indexed] {
	x := newKeyIndex[indexed]()
	hash := x.hash
	x.hash = func(key string) uintptr { return worse(hash(key)) }
	return x
}

func (x *keyIndex[V]) set(key string, v *V) { x.update(key, func(*V) *V { return v }) }

// tables calls f with each table while no writer can change it.
func (x *keyIndex[V]) tables(f func(table *hashmap.Map[string, *V], buckets, keys int)) {
	for i := range x.shards {
		s := &x.shards[i]
		s.mu.Lock()
		if table := s.table.Load(); table != nil {
			f(table, int(s.buckets), int(s.keys.Load()))
		}
		s.mu.Unlock()
	}
}

// check fails the test if a table violates the invariants of keyIndex, or if the index does not
// hold n keys. It returns the number of buckets.
func (x *keyIndex[V]) check(t interface{ Fatalf(string, ...any) }, n int) (buckets int) {
	sum := 0
	x.tables(func(table *hashmap.Map[string, *V], b, keys int) {
		sum += keys
		buckets += b
		if rate := table.FillRate(); rate != 50 {
			t.Fatalf("FillRate() = %d for a table with %d buckets and %d keys, want 50", rate, b, keys)
		}
		if table.Len() != b+keys {
			t.Fatalf("%d entries, want %d sentinels and %d keys", table.Len(), b, keys)
		}
		if keys > 2*b || b > minBuckets && keys < b/4 {
			t.Fatalf("a table holds %d keys in %d buckets, want 1/4 to 2 keys per bucket", keys, b)
		}
		table.Range(func(_ string, v *V) bool {
			if v == nil {
				b--
			} else {
				keys--
			}
			return true
		})
		if b != 0 || keys != 0 {
			t.Fatalf("the list lacks %d sentinels and %d keys", b, keys)
		}
	})
	for i := range x.shards {
		s := &x.shards[i]
		s.mu.Lock()
		if s.removed > s.buckets {
			t.Fatalf("a filter keeps the bits of %d removed keys, want at most %d (its buckets)", s.removed, s.buckets)
		}
		if table := s.table.Load(); table != nil {
			table.Range(func(key string, v *V) bool {
				if v != nil && (!x.mayHave(x.hash(key)) || !x.has(key)) {
					t.Fatalf("the filter rejects key %q, which is in the index", key)
				}
				return true
			})
		}
		s.mu.Unlock()
	}
	if sum != n || x.len() != n {
		t.Fatalf("tables have %d keys, len is %d, want %d", sum, x.len(), n)
	}
	return buckets
}

func TestKeyIndexTableHash(t *testing.T) {
	const top = bits.UintSize - 1
	for _, h := range []uint64{0, 1, 2, 1 << 63, 1<<63 - 1, 1<<64 - 1} {
		if got := tableHash(h); got>>top != 0 || got&1 != 1 {
			t.Errorf("tableHash(%#x) is %#x, want top bit 0, low bit 1", h, got)
		}
	}
}

func TestKeyIndexBasics(t *testing.T) {
	x := newKeyIndex[indexed]()
	if x.get("") != nil || x.len() != 0 {
		t.Fatal("a new index is not empty")
	}
	x.set("absent", nil)
	if b := x.check(t, 0); b != 0 {
		t.Fatalf("an empty index has %d buckets, want 0", b)
	}
	for _, key := range []string{"", "a", "a.b", "\xff\x00"} {
		v := &indexed{key: key}
		x.set(key, v)
		x.update(key, func(old *indexed) *indexed {
			if old != v {
				t.Errorf("update(%q) passed the old value %v, want %v", key, old, v)
			}
			return old
		})
		if x.get(key) != v {
			t.Errorf("get(%q) did not return the value that was set", key)
		}
	}
	func() {
		defer func() { recover() }()
		x.update("a", func(*indexed) *indexed { panic("f") })
	}()
	x.set("a", nil)
	if x.get("a") != nil {
		t.Error("get(a) returned a value after the key was deleted")
	}
	x.check(t, 3)
}

// A write without the mutex rarely shows an effect. But the map hashes the key in each operation,
// so the hash function can check that the mutex is locked.
func TestKeyIndexLocksWrites(t *testing.T) {
	x := newKeyIndexWith(keyHashes["one shard"])
	mu, hash, unlocked := &x.shards[0].mu, x.hash, 0
	x.hash = func(key string) uintptr {
		if mu.TryLock() {
			mu.Unlock()
			unlocked++
		}
		return hash(key)
	}
	for round, v := range []*indexed{{}, {}, nil, nil, {}} {
		for i := range 100 { // enough for tables to grow and shrink
			unlocked = 0
			x.set(strconv.Itoa(i), v)
			if unlocked != 1 {
				t.Fatalf("round %d: an update hashed %d times outside the mutex, want 1, to pick the shard", round, unlocked)
			}
		}
	}
}

func TestKeyIndexAllocates(t *testing.T) {
	x := newKeyIndex[indexed]()
	v, w := &indexed{}, &indexed{}
	x.set("key", v)
	for _, c := range []struct {
		what string
		want float64
		f    func()
	}{
		{"get", 0, func() { x.get("key") }},
		{"get of an absent key", 0, func() { x.get("none") }},
		{"update to the same value", 0, func() { x.update("key", func(old *indexed) *indexed { return old }) }},
		{"update to another value", 1, func() {
			v, w = w, v
			x.update("key", func(*indexed) *indexed { return v })
		}},
	} {
		if got := testing.AllocsPerRun(100, c.f); got != c.want {
			t.Errorf("%s allocates %v times, want %v", c.what, got, c.want)
		}
	}
}

// A deleted entry that stays linked keeps its value alive. In the registry that is a watcher with
// its buffer.
func TestKeyIndexForgetsDeletedValues(t *testing.T) {
	x := newKeyIndex[indexed]()
	var values []weak.Pointer[indexed]
	for i := range 1000 {
		v := &indexed{key: strconv.Itoa(i)}
		values = append(values, weak.Make(v))
		x.set(v.key, v)
	}
	for i := 0; i < len(values); i += 3 {
		x.set(strconv.Itoa(i), nil)
	}
	runtime.GC()
	for i, v := range values {
		if i%3 == 0 && v.Value() != nil {
			t.Fatalf("the value of key %d is still reachable after its deletion", i)
		}
	}
	runtime.KeepAlive(x)
}

func TestKeyIndexShrinks(t *testing.T) {
	t.Parallel()
	const keys = 10_000
	x := newKeyIndex[indexed]()
	v := &indexed{}
	for i := range keys {
		x.set(strconv.Itoa(i), v)
	}
	if b := x.check(t, keys); b < keys/2 || b > keys {
		t.Errorf("the index has %d buckets for %d keys, want %d to %d", b, keys, keys/2, keys)
	}
	for i := 10; i < keys; i++ {
		x.set(strconv.Itoa(i), nil)
	}
	// Above the minimum size, a shard has at most four buckets for each key.
	if b := x.check(t, 10); b > keyShards*minBuckets+4*10 {
		t.Errorf("the index has %d buckets for 10 keys, want at most %d", b, keyShards*minBuckets+4*10)
	}
}

// get is find for callers that do not have the hash.
func (x *keyIndex[V]) get(key string) *V { return x.find(x.hash(key), key) }

// TestKeyFilterRejectsAbsentKeys: the filter passes few absent keys, with any number of keys, and
// also after many keys were replaced by others. WATCHCAST_TEST_LONG=1 makes the test ten times as
// long.
func TestKeyFilterRejectsAbsentKeys(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	x := newKeyIndex[indexed]()
	next := 0
	add := func(n int) {
		for range n {
			key := strconv.Itoa(next)
			x.set(key, &indexed{key: key})
			next++
		}
	}
	first := 0
	for _, n := range []int{100, 1000, long(20_000)} {
		add(n - x.len())
		for round := range 3 { // before and after keys are replaced
			passed := 0
			const looks = 20_000
			for i := range looks {
				if x.mayHave(x.hash("absent" + strconv.Itoa(i))) {
					passed++
				}
			}
			if passed > looks/10 {
				t.Errorf("with %d keys, round %d: %d of %d absent keys passed the filter, want at most 10%%", n, round, passed, looks)
			}
			for range 3 * n {
				x.set(strconv.Itoa(first), nil)
				first++
				add(1)
			}
		}
	}
}

// TestKeyIndexOracle compares the index with a map. WATCHCAST_TEST_LONG=1 makes the test ten times
// as long.
func TestKeyIndexOracle(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	t.Parallel()
	for name, size := range map[string]int{"spread": 200_000, "one shard": 20_000, "six hashes": 300} {
		t.Run(name, func(t *testing.T) {
			x := newKeyIndexWith(keyHashes[name])
			size := max(long(size), 300)
			rng := rand.New(rand.NewPCG(1, uint64(size)))
			keys := make([]string, size)
			for i := range keys {
				keys[i] = fmt.Sprintf("key.%d", i)
			}
			oracle := make(map[string]*indexed)
			updates := min(size, 60_000)
			// Number of deletes in ten updates of a round.
			for round, deletes := range []int{0, 10, 10, 3} {
				for i := range updates {
					key := keys[rng.IntN(size)]
					var v *indexed
					if rng.IntN(10) >= deletes {
						v = &indexed{key, uint64(round*updates + i)}
					}
					x.update(key, func(old *indexed) *indexed {
						if old != oracle[key] {
							t.Fatalf("round %d: update(%s) passed the old value %v, want %v", round, key, old, oracle[key])
						}
						return v
					})
					if v == nil {
						delete(oracle, key)
					} else {
						oracle[key] = v
					}
				}
				for _, key := range keys {
					if got := x.get(key); got != oracle[key] {
						t.Fatalf("round %d: get(%s) is %v, want %v", round, key, got, oracle[key])
					}
				}
				x.check(t, len(oracle))
			}
		})
	}
}

func TestKeyIndexModel(t *testing.T) {
	longtest.SkipRace(t, "uses one goroutine")
	t.Parallel()
	rapid.Check(t, func(t *rapid.T) {
		hash := rapid.SampledFrom([]string{"spread", "one shard", "six hashes"}).Draw(t, "hash")
		x := newKeyIndexWith(keyHashes[hash])
		model := make(map[string]*indexed)
		span := rapid.IntRange(0, 100)
		version := uint64(0)
		setAll := func(t *rapid.T, value func(key string) *indexed) {
			from, n := span.Draw(t, "from"), span.Draw(t, "n")/rapid.SampledFrom([]int{1, 50}).Draw(t, "part")
			for i := from; i <= from+n; i++ {
				key := strconv.Itoa(i)
				v := value(key)
				x.update(key, func(old *indexed) *indexed {
					if old != model[key] {
						t.Fatalf("update(%s) passed the old value %v, want %v", key, old, model[key])
					}
					return v
				})
				model[key] = v
				if v == nil {
					delete(model, key)
				}
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"set": func(t *rapid.T) {
				setAll(t, func(key string) *indexed { version++; return &indexed{key, version} })
			},
			"delete": func(t *rapid.T) { setAll(t, func(string) *indexed { return nil }) },
			"keep":   func(t *rapid.T) { setAll(t, func(key string) *indexed { return model[key] }) },
			"": func(t *rapid.T) {
				x.check(t, len(model))
				for i := range 210 {
					if key := strconv.Itoa(i); x.get(key) != model[key] {
						t.Fatalf("get(%s) is %v, want %v", key, x.get(key), model[key])
					}
				}
			},
		})
	})
}

// tracked is a key with the updates that its only writer has begun and finished. Both are stored as
// version<<1, plus 1 if the key is present. Each update increments the version.
type tracked struct {
	key         string
	held        bool // never deleted after the first insert
	begun, done atomic.Uint64
}

// read gets the key and returns an error if the result is wrong. It must be the value that was
// registered at some moment during the get.
func (k *tracked) read(x *keyIndex[indexed]) error {
	done := k.done.Load()
	v := x.get(k.key)
	begun := k.begun.Load()
	switch {
	case v == nil:
		if k.held || begun == done && done&1 == 1 {
			return fmt.Errorf("get(%q) = nil (held: %v), but the key is present in version %d", k.key, k.held, done>>1)
		}
	case v.key != k.key:
		return fmt.Errorf("get(%q) returned the value of %q", k.key, v.key)
	case v.version < done>>1 || v.version > begun>>1:
		return fmt.Errorf("get(%q) returned version %d, want %d to %d", k.key, v.version, done>>1, begun>>1)
	case v.version == done>>1 && done&1 == 0:
		return fmt.Errorf("get(%q) returned a value of version %d, which was a deletion", k.key, v.version)
	}
	return nil
}

// write moves the key to its next version and inserts, replaces or deletes it.
func (k *tracked) write(x *keyIndex[indexed], last *indexed, present bool) (v *indexed, err error) {
	state := (k.begun.Load()>>1 + 1) << 1
	if present {
		state |= 1
		v = &indexed{k.key, state >> 1}
	}
	k.begun.Store(state)
	x.update(k.key, func(old *indexed) *indexed {
		if old != last {
			err = fmt.Errorf("update(%q) passed the old value %v, want %v", k.key, old, last)
		}
		return v
	})
	k.done.Store(state)
	return v, err
}

// TestKeyIndexConcurrent: a reader finds the value that was registered at some moment during its
// lookup, whatever the writers do. WATCHCAST_TEST_LONG=1 makes the test ten times as long.
func TestKeyIndexConcurrent(t *testing.T) {
	for _, procs := range []int{1, 2, 4} {
		for name, size := range map[string]int{"spread": 10_000, "one shard": 1000, "six hashes": 60} {
			t.Run(fmt.Sprintf("%s/%d", name, procs), func(t *testing.T) {
				defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(procs))
				testKeyIndexConcurrent(t, newKeyIndexWith(keyHashes[name]), size)
			})
		}
	}
}

func testKeyIndexConcurrent(t *testing.T, x *keyIndex[indexed], size int) {
	const writers, readers = 4, 3
	updates, gets := long(36_000), long(72_000)
	keys := make([]*tracked, size)
	last := make([]*indexed, size)
	for i := range keys {
		keys[i] = &tracked{key: strconv.Itoa(i), held: i%8 == 0}
		if keys[i].held {
			last[i], _ = keys[i].write(x, nil, true)
		}
	}
	var work sync.WaitGroup
	for w := range writers {
		work.Go(func() { // writes the keys whose number is w modulo writers
			rng := rand.New(rand.NewPCG(uint64(w), 2))
			for n := range updates {
				i := rng.IntN(size/writers)*writers + w
				// Tables must grow and shrink. So for a while most updates insert, then most
				// delete.
				deletes := 1
				if n/(updates/4)%2 == 1 {
					deletes = 15
				}
				present := keys[i].held || rng.IntN(16) >= deletes
				var err error
				if last[i], err = keys[i].write(x, last[i], present); err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	for r := range readers {
		work.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(r), 3))
			for range gets {
				i := rng.IntN(size)
				if err := keys[i].read(x); err != nil {
					t.Error(err)
					return
				}
				if never := "never" + keys[i].key; x.get(never) != nil {
					t.Errorf("get(%q) finds a key that was never inserted", never)
					return
				}
			}
		})
	}
	work.Wait()
	n := 0
	for i, k := range keys {
		if got := x.get(k.key); got != last[i] {
			t.Fatalf("get(%q) is %v in the end, want %v", k.key, got, last[i])
		}
		if last[i] != nil {
			n++
		}
	}
	x.check(t, n)
}
