package keytracker

import "sort"

// keyTable maps keys to their states, for a [Tracker].
//
// Most keys of a large watch are listed once and rarely change. A list arrives in key order, so the
// table appends its keys to sorted segments. That takes about a third of the memory of a map, needs
// no rehashing, and leaves the garbage collector no pointers to follow. A key moves to the map when
// it changes, so busy keys need no binary search. A bulk change, such as an import, does not make its
// keys busy, so it uses the segments too.
type keyTable struct {
	changed  map[string]keyState
	segments []*segment // in key order
	list     uint32     // number of the only list that has added keys to them
	listed   int        // keys in segments that have not moved
	highest  string     // no key in the table comes after it, so the next key of a list needs no lookup
}

const (
	segmentKeys = 128 // in a full segment
	minListed   = 8   // a table with fewer keys takes less memory without a segment
)

// segment holds keys that exist.
type segment struct {
	text      []byte // all keys, concatenated
	n         int
	ends      [segmentKeys]uint32 // of each key in text
	revisions [segmentKeys]uint64 // 0 if the key has moved or was removed
	sums      [segmentKeys]uint64
}

func (s *segment) key(i int) []byte {
	if i == 0 {
		return s.text[:s.ends[0]]
	}
	return s.text[s.ends[i-1]:s.ends[i]]
}

func (s *segment) last() []byte { return s.key(s.n - 1) }

func newKeyTable() keyTable { return keyTable{changed: make(map[string]keyState)} }

func (t *keyTable) len() int { return len(t.changed) + t.listed }

// get returns the state of a key, or the zero state.
func (t *keyTable) get(key string) keyState {
	if key > t.highest {
		return keyState{}
	}
	if k, ok := t.changed[key]; ok {
		return k
	}
	if s, i := t.find(key); s != nil {
		return t.state(s, i)
	}
	return keyState{}
}

// set replaces the state of a key.
func (t *keyTable) set(key string, k keyState) {
	before := len(t.changed)
	t.changed[key] = k
	if len(t.changed) > before {
		t.highest = max(t.highest, key)
		t.removeListed(key)
	}
}

// addListed adds an entry of a list. The table must not have the key, and the revision must not
// be 0.
func (t *keyTable) addListed(key string, k keyState) {
	if t.len() < minListed || len(t.segments) > 0 && (k.list != t.list || !t.follows(key)) {
		t.set(key, k)
		return
	}
	t.appendToSegments(key, k)
}

// setInBulk is like set, for one of many keys that change together. The revision must not be 0.
func (t *keyTable) setInBulk(key string, k keyState) {
	if key > t.highest && 2*t.listed >= (len(t.segments)-1)*segmentKeys { // otherwise keys that come and go would add segments forever
		t.appendToSegments(key, k)
	} else if s, i := t.find(key); s != nil {
		s.revisions[i], s.sums[i] = k.revision, k.sum
	} else {
		t.set(key, k)
	}
}

// appendToSegments adds a key that the table does not have, and that follows those in the segments.
func (t *keyTable) appendToSegments(key string, k keyState) {
	t.highest = max(t.highest, key)
	if n := len(t.segments); n == 0 {
		t.segments, t.list = []*segment{{}}, k.list
	} else if full := t.segments[n-1]; full.n == segmentKeys {
		t.segments = append(t.segments, &segment{text: make([]byte, 0, len(full.text)*9/8)})
	}
	s := t.segments[len(t.segments)-1]
	s.text = append(s.text, key...)
	s.ends[s.n], s.revisions[s.n], s.sums[s.n] = uint32(len(s.text)), k.revision, k.sum
	s.n++
	t.listed++
}

func (t *keyTable) remove(key string) {
	delete(t.changed, key)
	t.removeListed(key)
}

// where returns the keys whose states meet a condition.
func (t *keyTable) where(condition func(keyState) bool) (keys []string) {
	for key, k := range t.changed {
		if condition(k) {
			keys = append(keys, key)
		}
	}
	for _, s := range t.segments {
		for i := range s.n {
			if s.revisions[i] != 0 && condition(t.state(s, i)) {
				keys = append(keys, string(s.key(i)))
			}
		}
	}
	return keys
}

func (t *keyTable) state(s *segment, i int) keyState {
	return keyState{revision: s.revisions[i], sum: s.sums[i], list: t.list, alive: true}
}

// follows reports whether key comes after all keys in the segments.
func (t *keyTable) follows(key string) bool {
	return len(t.segments) == 0 || key > string(t.segments[len(t.segments)-1].last())
}

// find returns the position of a key in the segments, or nil.
func (t *keyTable) find(key string) (*segment, int) {
	if t.follows(key) {
		return nil, 0
	}
	s := t.segments[sort.Search(len(t.segments), func(i int) bool { return string(t.segments[i].last()) >= key })]
	i := sort.Search(s.n, func(i int) bool { return string(s.key(i)) >= key })
	if string(s.key(i)) != key || s.revisions[i] == 0 {
		return nil, 0
	}
	return s, i
}

func (t *keyTable) removeListed(key string) {
	if s, i := t.find(key); s != nil {
		s.revisions[i] = 0
		t.listed--
		if t.listed == 0 {
			t.segments = nil
		}
	}
}
