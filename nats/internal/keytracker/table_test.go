package keytracker

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
)

// TestKeyTableIsAMap compares a table with a map while lists, changes and removals interleave.
func TestKeyTableIsAMap(t *testing.T) {
	t.Parallel()
	const keys = 6 * segmentKeys
	name := func(i int) string { return fmt.Sprintf("k%04d%s", i, "xx"[:i%3]) }
	random := rand.New(rand.NewPCG(1, 2))
	table, want := newKeyTable(), make(map[string]keyState)
	for list := uint32(1); list <= 6; list++ {
		for i := range keys {
			state := keyState{revision: 1 + random.Uint64N(100), sum: random.Uint64(), list: list, alive: true}
			if _, known := want[name(i)]; !known && random.IntN(5) > 0 {
				table.addListed(name(i), state)
				want[name(i)] = state
			}
			switch key := name(random.IntN(keys)); random.IntN(8) {
			case 0:
				state.alive = random.IntN(2) == 0
				table.set(key, state)
				want[key] = state
			case 1:
				table.remove(key)
				delete(want, key)
			}
		}
		if table.listed == 0 {
			t.Fatalf("list %d: no key is in a segment", list)
		}
		for i := range keys {
			if got := table.get(name(i)); got != want[name(i)] {
				t.Fatalf("list %d: %s is %+v, want %+v", list, name(i), got, want[name(i)])
			}
		}
		all := table.where(func(keyState) bool { return true })
		slices.Sort(all)
		if !slices.Equal(all, slices.Sorted(maps.Keys(want))) || table.len() != len(want) {
			t.Fatalf("list %d: the table yields %d keys and counts %d, want %d", list, len(all), table.len(), len(want))
		}
		if list%2 == 0 {
			for _, key := range all {
				table.remove(key)
			}
			clear(want)
			if table.segments != nil {
				t.Fatal("an empty table keeps its segments")
			}
		}
	}
}
