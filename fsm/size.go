package fsm

// This file defines the size of the store. Whatever grows with the data counts in store.size.
// Tombstones and request results do not: their number is fixed, and a delete must free its key's share.

// entryBytes is the approximate memory of an entry, apart from its key and value.
const entryBytes = 200

// entrySize returns what a key and its value count toward the size of the store.
func entrySize(key string, value []byte) int64 {
	return entryBytes + int64(len(key)) + int64(len(value))
}

// size returns what e counts toward the size of the store, or 0 if e is nil.
func (e *Entry) size() int64 {
	if e == nil {
		return 0
	}
	return entrySize(e.Key, e.Value)
}

// size returns the size of the store in bytes.
func (s *store) size() int64 { return s.entries.bytes + s.history.bytes }

// keySize returns what key counts toward the size of the store, or 0 if it does not exist.
func (s *store) keySize(key string) int64 { return s.entries.Get(key).size() }

// keySizes yields each key that c puts or deletes, with its size afterwards.
func (c *Command) keySizes(yield func(key string, size int64) bool) {
	operations := c.Batch
	if c.Op != CommandBatch {
		operations = []Command{*c}
	}
	for i := range operations {
		switch o := &operations[i]; {
		case o.Op == CommandPut && !yield(o.Key, entrySize(o.Key, o.Value)):
			return
		case o.Op == CommandDelete && !yield(o.Key, 0):
			return
		}
	}
}

// Size returns the size of the store in bytes: its keys and values and their versions in the history, plus
// 200 bytes for each. It is the same on all replicas at the same revision. Any goroutine may call it; it never blocks.
func (f *FSM) Size() int64 { return f.size.Load() }
