package fsm

import (
	"iter"
	"slices"

	"github.com/watchcast/watchcast/fanout"
)

// tombstoneFloors holds the oldest revision since which all changes are known, by hashes of the keys'
// prefixes. A collision only makes a reader list its keys again. Each depth has its own table, so
// that many different prefixes fill only the deeper ones.
//
// Suppose that the store's floor is 5, and it drops the tombstone of app.cache.x from revision 70.
// That raises three slots to 70: app, app.cache, and the keys directly under app.cache. A filter
// gets the lowest of its own slots:
//
//	filter        slots                                 floor
//	app.cache.>   app 70, app.cache 70                  70
//	app.config.>  app 70, app.config 5                  5
//	app.*.color   app 70                                70
//	app.color     app 70, keys directly under app 5     5
//
// It is nil until the store drops a tombstone. Snapshots omit it, and only a clean stop saves it,
// so it differs between replicas, and must never influence a command or an event.
type tombstoneFloors []uint64

const (
	floorDepths = 4 // as many as have links; see ADR 49
	tableSlots  = 1 << 14
	floorSlots  = (floorDepths + 1) * tableSlots // the last table is for the keys directly under a prefix
)

// floorSlotsOf yields the slots that a key raises, or for a prefix, those that each key under it
// raises. A key with a single token shares the first one with the keys under it.
func floorSlotsOf(text string, isKey bool) iter.Seq[int] {
	return func(yield func(int) bool) {
		hash, parent, depth := uint32(2166136261), uint32(0), 0 // FNV-1a
		for i := range len(text) {
			if text[i] == '.' && i > 0 { // a leading dot belongs to the token
				if depth < floorDepths && !yield(depth*tableSlots+int(hash%tableSlots)) {
					return
				}
				parent, depth = hash, depth+1
			}
			hash = (hash ^ uint32(text[i])) * 16777619
		}
		if depth == 0 {
			yield(int(hash % tableSlots))
		} else if isKey {
			yield(floorDepths*tableSlots + int(parent%tableSlots))
		}
	}
}

// raise records that a tombstone was dropped. common is the store's floor until then.
func (f *tombstoneFloors) raise(dropped *tombstone, common uint64) {
	if *f == nil {
		*f = slices.Repeat([]uint64{common}, floorSlots)
	}
	for slot := range floorSlotsOf(dropped.key, true) {
		(*f)[slot] = max((*f)[slot], dropped.revision)
	}
}

// of returns the floor for the keys that filter matches. common is the store's floor.
func (f tombstoneFloors) of(filter fanout.Filter, common uint64) (floor uint64) {
	for _, part := range filter.Each() {
		prefix := part.Prefix()
		if f == nil || prefix == "" {
			return common
		}
		_, isKey := part.Key()
		least := common // it and each slot are upper bounds
		for slot := range floorSlotsOf(prefix, isKey) {
			least = min(least, f[slot])
		}
		floor = max(floor, least)
	}
	return floor
}
