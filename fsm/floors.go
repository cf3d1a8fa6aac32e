package fsm

import (
	"hash/fnv"
	"slices"
	"strings"

	"github.com/watchcast/watchcast/fanout"
)

// floors holds the oldest revision since which all changes are known, by a hash of the keys' first token. Deletes under one
// prefix then leave the readers of another alone, except after a collision, which only makes them list their keys again.
//
// It is nil until the store drops a tombstone. Snapshots omit it, so it differs between replicas, and must never influence
// a command or an event.
type floors []uint64

const floorSlots = 1 << 14

// floorSlot returns the slot of a key or prefix. A key with a single token shares that of the keys under it.
func floorSlot(key string) uint32 {
	if dot := strings.IndexByte(key[1:], '.'); dot >= 0 { // a leading dot belongs to the token
		key = key[:1+dot]
	}
	h := fnv.New32a()
	h.Write([]byte(key))
	return h.Sum32() % floorSlots
}

// raise records that a tombstone was dropped. common is the store's floor until then.
func (f *floors) raise(dropped *tombstone, common uint64) {
	if *f == nil {
		*f = slices.Repeat([]uint64{common}, floorSlots)
	}
	floor := &(*f)[floorSlot(dropped.key)]
	*floor = max(*floor, dropped.revision)
}

// of returns the floor for the keys that filter matches. common is the store's floor.
func (f floors) of(filter fanout.Filter, common uint64) (floor uint64) {
	for _, part := range filter.Each() {
		prefix := part.Prefix()
		if f == nil || prefix == "" {
			return common
		}
		floor = max(floor, f[floorSlot(prefix)])
	}
	return floor
}
