package lock

import "sync"

// abandoned holds the keys that this process has given up, but could not delete. TTLs do not run
// during an outage, so such a key would block the queue afterwards, and [Leader] would return its
// value. The next contender in this process that lists it deletes it. Keys are unique, so all
// clients share one set.
var abandoned = keySet{keys: make(map[string]bool)}

// maxAbandoned bounds that set. A key that is dropped from it still expires.
const maxAbandoned = 10_000

type keySet struct {
	mu   sync.Mutex
	keys map[string]bool
}

func (s *keySet) add(key string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for old := range s.keys {
		if len(s.keys) < maxAbandoned {
			break
		}
		delete(s.keys, old)
	}
	s.keys[key] = true
}

func (s *keySet) contains(key string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys[key]
}
